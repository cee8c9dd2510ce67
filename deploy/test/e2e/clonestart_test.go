package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
)

// No process outlives a clone that is never finished, and a slow cluster only delays it.
func TestCloneIsInterrupted_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	at := caughtUp(t, n, shopPrimary(t, n))
	h := newCloneHome(t, n)
	dir := filepath.Join(h.Dir, "a")
	running := func(want int) {
		t.Helper()
		eventually(t, fmt.Sprint(want, " processes of the clone"), func() (bool, string) {
			list := naming(dir + "/")
			return len(list) == want, fmt.Sprintf("%q", list)
		})
	}
	nothingLeft := func(after string) {
		t.Helper()
		mounts, _ := os.ReadFile("/proc/self/mountinfo")
		if _, err := os.Stat(dir); err == nil || strings.Contains(string(mounts), dir+"/") {
			t.Fatalf("the clone's directory or mount is left after %s", after)
		}
		running(0)
	}

	for _, file := range []string{"socket", "data/.everpage/origin.json", "data/.everpage/relations", "clone.json", "processes.json"} {
		create := exec.Command(everpage, "clone", "create", "a", "--clones", h.Dir, "--server", n.Address())
		noError(t, create.Start())
		for began := time.Now(); syscall.Access(filepath.Join(dir, file), 0) != nil; runtime.Gosched() { // each step takes a few milliseconds
			if time.Since(began) > patience {
				t.Fatalf("clone create wrote no %s", file)
			}
		}
		_, _ = create.Process.Kill(), create.Wait()
		n.Must(t, "clone", "rm", "a", "--clones", h.Dir)
		nothingLeft("a kill at " + file)
	}

	// The maker dies just before its last step, and nobody removes the clone.
	h.create(t, "a")
	noError(t, errors.Join(h.KillSupervisor(), os.Remove(filepath.Join(dir, "clone.json")), h.Supervise()))
	running(0)
	n.Must(t, "clone", "rm", "a", "--clones", h.Dir)

	client, supervisor := newClient(t, n), clone.NewClient(clone.Home(h.Dir), everpage)
	done := make(chan error, 1)
	create := func(ctx context.Context) {
		c, err := clone.Create(ctx, client, clone.Home(h.Dir), clone.Request{
			Name: "a", At: pageapi.Position{LSN: at}, Servers: []string{n.Address()}, Lease: time.Hour, Supervisor: supervisor,
		})
		if err == nil {
			_, err = supervisor.StartNew(ctx, c)
		}
		done <- err
	}
	if _, err := client.Map(t.Context()); err != nil {
		t.Fatal(err)
	}
	noError(t, n.Signal(syscall.SIGSTOP))
	defer func() { _ = n.Signal(syscall.SIGCONT) }()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	begun := func() {
		t.Helper()
		eventually(t, "the clone's directory", func() (bool, string) { return syscall.Access(filepath.Join(dir, "mount"), 0) == nil, "" })
		running(0)
	}
	go create(ctx)
	begun()
	cancel()
	if <-done == nil {
		t.Fatal("a clone was made without a node")
	}
	nothingLeft("Ctrl-C")

	go create(t.Context())
	begun()
	noError(t, errors.Join(n.Signal(syscall.SIGCONT), <-done))
	uri := h.list(t)[0].URI
	want(t, uri, "select count(*) from orders", "0")

	// A power loss may leave postmaster.pid without its content.
	n.Must(t, "clone", "stop", "a", "--clones", h.Dir)
	noError(t, os.WriteFile(filepath.Join(dir, "data", "postmaster.pid"), make([]byte, 80), 0o644))
	n.Must(t, "clone", "start", "a", "--clones", h.Dir)
	want(t, uri, "select count(*) from orders", "0")
}

// naming are the command lines that have a text.
func naming(text string) (list []string) {
	all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, path := range all {
		if b, _ := os.ReadFile(path); strings.Contains(string(b), text) {
			list = append(list, string(b))
		}
	}
	return list
}

// Only the postmaster's search for temporary files is spared the relations.
func TestMountDuringThePostmastersSweep_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	tree, from := planned(t, n, caughtUp(t, n, shopPrimary(t, n)))
	from.Servers = []string{n.Address()}
	data, point := t.TempDir(), t.TempDir()
	noError(t, overlay.Create(t.Context(), tree, from, data, nil))
	process := exec.Command(everpage, "mount", "--overlay", data, "--at", point)
	says, err := process.StdoutPipe()
	noError(t, errors.Join(err, process.Start()))
	t.Cleanup(func() { _, _, _ = process.Process.Kill(), process.Wait(), fusefs.Abort(point) })
	_, err = fmt.Fscanf(says, "ready\n")
	noError(t, err)

	runtime.LockOSThread() // the kernel names the thread that asks
	defer runtime.UnlockOSThread()
	template := filepath.Join(point, "base/1")
	listed := func() int {
		names, err := os.ReadDir(template)
		noError(t, err)
		return len(names)
	}
	noError(t, os.WriteFile(filepath.Join(template, "t3_16384"), nil, 0o600))
	all := listed()
	createOptions := func() {
		options := filepath.Join(point, "postmaster.opts")
		noError(t, errors.Join(os.WriteFile(options, nil, 0o600), os.Remove(options)))
	}
	syncLock := func() {
		pid, err := os.Create(filepath.Join(point, "postmaster.pid"))
		noError(t, errors.Join(err, pid.Sync(), pid.Close()))
	}
	createOptions()
	if got := listed(); got != all {
		t.Errorf("a tool that has copied postmaster.opts lists %d names, want %d", got, all)
	}
	syncLock()
	for _, end := range []func(){
		syncLock,
		func() {
			if out, err := exec.Command("ls", template).Output(); len(strings.Fields(string(out))) != all {
				t.Errorf("another process lists %q, want %d names; error: %v", out, all, err)
			}
		},
	} {
		createOptions()
		during := listed()
		end()
		if during != 3 || listed() != all || all < 100 {
			t.Errorf("%d names before the search, %d during it and %d after it; want PG_VERSION, the map and the temporary file during it", all, during, listed())
		}
	}
}

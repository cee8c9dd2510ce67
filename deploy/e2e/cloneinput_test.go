package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/cmd/clone"
	"everpage/deploy/pgtest"
)

// TestClonesThatCannotBe: each says why, and leaves nothing.
func TestClonesThatCannotBe(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	shopPrimary(t, n)
	h := newCloneHome(t, n)
	other, err := pgtest.Fetch(t.Context(), 16)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	taken := l.Addr().(*net.TCPAddr).Port
	for _, c := range []struct {
		code  int
		texts []string
		args  []string
	}{
		{4, []string{"0/100", "oldest"}, []string{"--lsn", "0/100"}},
		{4, nil, []string{"--time", "2001-01-01 00:00:00+00"}},
		{3, []string{"no restore point"}, []string{"--name", "nowhere"}},
		{1, []string{fmt.Sprintf("port %d is in use", taken), "--port"}, []string{"--port", fmt.Sprint(taken)}},
		{1, []string{"has PostgreSQL 16", "needs 15"}, []string{"--pg-bin", other}},
		{1, []string{"has no PostgreSQL server"}, []string{"--pg-bin", t.TempDir()}},
		{1, []string{"nobody_here"}, []string{"--user", "nobody_here"}},
		{2, []string{"--copy or a --mount"}, []string{"--copy", "--mount"}},
	} {
		refused(t, n, c.code, c.texts, append([]string{"clone", "create", "a", "--clones", h.Dir}, c.args...)...)
	}
	refused(t, n, 2, []string{"can't name a clone"}, "clone", "create", "a/b", "--clones", h.Dir)
	if list := h.list(t); len(list) != 0 {
		t.Errorf("refused clones are left: %+v", list)
	}
	if text := n.Must(t, "status"); strings.Contains(text, "clone a") {
		t.Errorf("a refused clone still holds history:\n%s", text)
	}
}

// An ordinary user makes clones, too: fusermount3 mounts them.
func TestCloneOfAnOrdinaryUser(t *testing.T) {
	t.Parallel()
	if os.Geteuid() == 0 {
		if out, err := exec.CommandContext(t.Context(), "./fuse.sh").CombinedOutput(); err != nil {
			t.Fatalf("fuse.sh: %v: %s", err, out)
		}
	}
	n := newNode(t)
	s := shopPrimary(t, n)
	info, err := os.Stat(s.DataDir())
	if err != nil {
		t.Fatal(err)
	}
	user := info.Sys().(*syscall.Stat_t) // of the servers: one that is not root
	dir, err := os.MkdirTemp("/tmp", "evu")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chown(dir, int(user.Uid), int(user.Gid)); err != nil {
		t.Fatal(err)
	}
	as := func(args ...string) *exec.Cmd {
		cmd := exec.Command(everpage, append(args, "--clones", filepath.Join(dir, "clones"))...)
		cmd.Env = append(os.Environ(), "HOME="+dir, "EVERPAGE_SERVER="+n.Address())
		cmd.Dir, cmd.Stderr = dir, os.Stderr
		if os.Geteuid() == 0 {
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user.Uid, Gid: user.Gid}}
		}
		return cmd
	}
	supervisor := as("clone", "supervise")
	if err := supervisor.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = supervisor.Process.Signal(syscall.SIGTERM)
		_ = supervisor.Wait()
	})
	run := func(args ...string) string {
		t.Helper()
		out, err := as(args...).Output()
		if err != nil {
			t.Fatalf("everpage %s: %v", strings.Join(args, " "), err)
		}
		return string(out)
	}
	run("clone", "create", "a", "--allow-network", "--name", "before_accident")
	c, err := clone.Home(filepath.Join(dir, "clones")).Get("a")
	if err != nil {
		t.Fatal(err)
	}
	uri := clone.Home(filepath.Join(dir, "clones")).URI(c, "shop")
	want(t, uri, "select count(*) from orders", "1000")
	want(t, uri, "delete from orders where id <= 10", "")
	run("clone", "stop", "a")
	run("clone", "start", "a")
	want(t, uri, "select count(*) from orders", "990")
	run("clone", "rm", "a")
	if mounts, err := os.ReadFile("/proc/self/mountinfo"); err != nil || strings.Contains(string(mounts), dir) {
		t.Errorf("a removed clone is still mounted; %v", err)
	}
}

package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/overlay"
)

// TestClonesThatCannotBe_Slow: each says why, and leaves nothing. A clone that loses the page server waits or fails.
func TestClonesThatCannotBe_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	h := newCloneHome(t, n)
	other := binOf(t, 16)
	l, err := net.Listen("tcp4", "127.0.0.1:0")
	noError(t, err)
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
		{1, []string{"has PostgreSQL 16", "requires 15"}, []string{"--pg-bin", other}},
		{1, []string{"has no PostgreSQL server"}, []string{"--pg-bin", t.TempDir()}},
		{1, []string{"nobody_here"}, []string{"--user", "nobody_here"}},
		{2, []string{"--copy and --mount cannot be used together"}, []string{"--copy", "--mount"}},
	} {
		refused(t, n, c.code, c.texts, append([]string{"clone", "create", "a", "--clones", h.Dir}, c.args...)...)
	}
	refused(t, n, 2, []string{"invalid clone name"}, "clone", "create", "a/b", "--clones", h.Dir)
	if list := h.list(t); len(list) != 0 {
		t.Errorf("refused clones are left: %+v", list)
	}
	if text := n.Must(t, "status"); strings.Contains(text, "clone a") {
		t.Errorf("a refused clone still holds history:\n%s", text)
	}

	// Nobody reads these tables before the clone must do without the page server.
	s.MustSQL(t, "shop", "create table one as select g as id, repeat('x', 500) as what from generate_series(1, 1000) g", "create table two as table one")
	c := h.create(t, "a", "--lsn", caughtUp(t, n, s).String(), "--lease", "2s", "--page-wait", "0")
	if from, err := overlay.ReadOrigin(filepath.Join(h.Dir, "a", "data")); err != nil || from.Wait == nil || *from.Wait != 0 {
		t.Errorf("the mount does not know of --page-wait 0: %+v, error: %v", from, err)
	}
	waitsForTheNode(t, n, c)
	outlivesItsLease(t, n, s, h, c)
}

// A clone can be removed while one of its statements waits, without a limit, for a node that is gone.
func TestCloneIsRemovedWithoutANode_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	h := newCloneHome(t, n)
	s.MustSQL(t, "shop", "create table one as select generate_series(1, 1000) as id")
	c := h.create(t, "a", "--lsn", caughtUp(t, n, s).String(), "--page-wait", "0")
	result := countWithoutNode(t, n, c)

	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if r := n.Run(ctx, "clone", "rm", "a", "--clones", h.Dir); r.Code != 0 {
		t.Errorf("clone rm: %+v", r)
	}
	if left := naming(filepath.Join(h.Dir, "a") + "/"); len(left) > 0 {
		t.Errorf("processes of the clone are left: %q", left)
	}
	noError(t, n.StartAgain(t.Context())) // which ends the wait, if the removal has not
	if got := <-result; got.err == nil {
		t.Errorf("the statement of a removed clone counts %d rows", got.rows)
	}
}

// waitsForTheNode checks that a statement waits while the node is away, and then answers.
func waitsForTheNode(t *testing.T, n *nodetest.Node, c clone.State) {
	result := countWithoutNode(t, n, c)
	noError(t, n.StartAgain(t.Context()))
	if got := <-result; got.err != nil || got.rows != 1000 {
		t.Errorf("the statement that waited counts %d rows; error: %v", got.rows, got.err)
	}
}

type delayedCount struct {
	rows int
	err  error
}

// countWithoutNode kills the node, and begins to count the rows of table one. It returns when that waits for a page.
func countWithoutNode(t *testing.T, n *nodetest.Node, c clone.State) <-chan delayedCount {
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	t.Cleanup(cancel)
	watcher, err := pgx.Connect(ctx, c.URI)
	noError(t, err)
	defer watcher.Close(ctx)
	reader, err := pgx.Connect(ctx, c.URI)
	noError(t, err)
	query := fmt.Sprintf("select coalesce(wait_event, '') from pg_stat_activity where pid = %d", reader.PgConn().PID())
	waiting := func() (bool, string) {
		var event string
		err := watcher.QueryRow(ctx, query).Scan(&event)
		return event == "DataFileRead", fmt.Sprintf("%q, error: %v", event, err)
	}
	waiting() // this reads the catalogs that the watcher needs
	n.Kill9()
	result := make(chan delayedCount, 1)
	go func() {
		defer reader.Close(ctx)
		var got delayedCount
		got.err = reader.QueryRow(ctx, "select count(*) from one").Scan(&got.rows)
		result <- got
	}()
	eventually(t, "the statement waits for a page", waiting)
	return result
}

// outlivesItsLease lets the lease of a clone run out, and history move on. Statements then fail, even if they may wait without limit.
func outlivesItsLease(t *testing.T, n *nodetest.Node, s *pgtest.Server, h cloneHome, c clone.State) {
	noError(t, h.KillSupervisor())
	s.MustSQL(t, "shop", "update two set what = what || 'y'")
	caughtUp(t, n, s)
	// History moves on only as far as versions are on disk. A node writes them when it stops.
	noError(t, errors.Join(n.Stop(), n.StartAgain(t.Context())))
	waitState(t, n, "streaming", "")
	n.Must(t, "retention", "set", "16kB")
	waitLeases(t, n, 0)
	eventually(t, "history begins after the clone", func() (bool, string) {
		r := n.Run(t.Context(), "gc")
		w := windowOf(t, n)
		return w.Oldest > c.LSN && w.Horizon > c.LSN, fmt.Sprintf("%+v, gc: %+v", w, r)
	})
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	got, err := pgtest.Query(ctx, c.URI, "select count(*) from two")
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "58030" {
		t.Errorf("a clone whose pages are gone answers %q, want an I/O error; error: %v", got, err)
	}
	noError(t, h.Supervise())
	eventually(t, "clone list tells of the lease", func() (bool, string) {
		list := h.list(t)
		return len(list) == 1 && list[0].State == "lost" && strings.Contains(list[0].Problem, "its lease expired"), fmt.Sprintf("%+v", list)
	})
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
	user := accountOfServer(t, s) // of the servers: one that is not root
	dir, err := os.MkdirTemp("/tmp", "evu")
	noError(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	noError(t, os.Chown(dir, int(user.Uid), int(user.Gid)))
	as := func(args ...string) *exec.Cmd {
		cmd := exec.Command(everpage, append(args, "--clones", filepath.Join(dir, "clones"))...)
		cmd.Env = append(os.Environ(), "HOME="+dir, "EVERPAGE_SERVER="+n.Address(), fmt.Sprint("EVERPAGE_ALLOW_NODE_ACCOUNT=", os.Geteuid() != 0))
		cmd.Dir, cmd.Stderr = dir, os.Stderr
		if os.Geteuid() == 0 {
			cmd.SysProcAttr = &syscall.SysProcAttr{Credential: user}
		}
		return cmd
	}
	supervise := func(env ...string) (stop func()) {
		supervisor := as("clone", "supervise")
		supervisor.Env = append(supervisor.Env, env...)
		noError(t, supervisor.Start())
		stop = sync.OnceFunc(func() {
			_ = supervisor.Process.Signal(syscall.SIGTERM)
			_ = supervisor.Wait()
		})
		t.Cleanup(stop)
		eventually(t, "the supervisor listens", func() (bool, string) {
			conn, err := net.Dial("unix", filepath.Join(dir, "clones", "supervisor.sock"))
			return err == nil && conn.Close() == nil, fmt.Sprint(err)
		})
		return stop
	}
	stopSupervisor := supervise()
	run := func(args ...string) string {
		t.Helper()
		out, err := as(args...).Output()
		if err != nil {
			t.Fatalf("everpage %s: %v", strings.Join(args, " "), err)
		}
		return string(out)
	}
	mounted := filepath.Join(dir, "mounted")
	steps := run("restore", mounted, "--mount")
	if _, err := os.ReadDir(mounted); err != nil && !strings.Contains(steps, "root cannot enter this mount") {
		t.Errorf("the restore does not say that root is shut out (%v):\n%s", err, steps)
	}
	run("restore", mounted, "--unmount", "--force")

	run("clone", "create", "a", "--allow-network", "--name", "before_accident")
	c, err := clone.Home(filepath.Join(dir, "clones")).Get("a")
	noError(t, err)
	uri := clone.Home(filepath.Join(dir, "clones")).URI(c, "shop")
	want(t, uri, "select count(*) from orders", "1000")
	want(t, uri, "delete from orders where id <= 10", "")
	run("clone", "stop", "a")
	run("clone", "start", "a")
	want(t, uri, "select count(*) from orders", "990")

	run("clone", "rm", "a")

	// A supervisor without fusermount3 gets a copy.
	stopSupervisor()
	supervise("PATH=" + dir)
	without := as("clone", "create", "b", "--allow-network", "--pg-bin", c.Bin)
	without.Stderr = nil
	if out, err := without.CombinedOutput(); err != nil || !regexp.MustCompile(`copying [1-9].* where [1-9].* are free.*package fuse3`).Match(out) {
		t.Errorf("clone create without fusermount3: %s, error: %v", out, err)
	}
	run("clone", "rm", "b")
	if mounts, err := os.ReadFile("/proc/self/mountinfo"); err != nil || strings.Contains(string(mounts), dir) {
		t.Errorf("a removed clone is still mounted; %v", err)
	}
}

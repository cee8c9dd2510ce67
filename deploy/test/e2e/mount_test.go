package e2e

import (
	"bufio"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/restoretest"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// A stock server runs on a mounted directory whose pages are fetched when they are read. What it writes survives the loss
// of the mounting process, the server and a node. A table that fills the disk and a cluster that is away only fail
// statements. In the end the overlay is a data directory of its own.
func TestServerOnAMount_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	primary := pgtest.New(t, pgtest.Config{Settings: primarySettings(), InitdbArgs: []string{"--data-checksums"}})
	args := []string{"--segment-blocks", "64", "--shards", "4", "--replicas", "2"}
	c, err := nodetest.StartCluster(ctx, 2, nodetest.Config{Binary: everpage, Data: t.TempDir(), Args: args}, nil)
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	n := c.Nodes[0]
	attach(t, n, primary)
	noError(t, c.Settled(ctx, 8))
	primary.MustSQL(t, "postgres", "create database bench", "create table cold as select g a, repeat('x', 1000) b from generate_series(1, 5000) g")
	pgbench(t, primary, "-i", "-s", "3", "-q", "bench")
	pgbench(t, primary, "-n", "-c", "2", "-t", "200", "bench")
	at := caughtUp(t, n, primary)
	noError(t, c.Readable(ctx, at))
	pgbench(t, primary, "-n", "-c", "2", "-t", "200", "bench") // the clone must not see it

	m := newMounted(t, n, c.Addresses(), primary, at)
	settings := map[string]string{"fsync": "on", "checkpoint_timeout": "30s", "autovacuum": "off"}
	began := time.Now()
	s := openServer(t, m.Mountpoint, pgtest.Config{Dir: t.TempDir(), Settings: settings})
	t.Logf("the server answered after %s", time.Since(began))
	noError(t, restoretest.NoRecovery(s))
	c.Nodes[1].Kill9() // nobody notices
	balanced(t, s, 400)
	pgbench(t, s, "-n", "-c", "2", "-t", "200", "bench")
	s.MustSQL(t, "bench", "checkpoint", "create table later as select g a from generate_series(1, 20000) g", "drop table later", "vacuum pgbench_branches")
	pgbench(t, s, "-n", "-c", "2", "-t", "100", "bench")

	m.kill(t)
	noError(t, s.Kill9(ctx))
	n.Kill9()
	m.start(t) // it needs no node
	noError(t, errors.Join(n.StartAgain(ctx), s.StartAgain(ctx)))
	n.Kill9()
	sqlError(t, s, "58030", "select sum(length(b)) from cold")
	noError(t, n.StartAgain(ctx))
	s.MustSQL(t, "postgres", "select sum(length(b)) from cold")
	balanced(t, s, 1000)
	if out, err := s.Amcheck(ctx); err != nil || out != "" {
		t.Errorf("pg_amcheck: %v: %s", err, out)
	}
	sqlError(t, s, "53100", "create unlogged table large as select g a, repeat('x', 1000) b from generate_series(1, 1000000) g")
	pgbench(t, s, "-n", "-c", "2", "-t", "100", "bench")

	m.hydrate(t)
	n.Kill9()
	noError(t, s.Stop(ctx, pgtest.Fast))
	m.stop(t)
	noError(t, s.Close())
	s = openServer(t, m.Overlay, pgtest.Config{Dir: t.TempDir(), Settings: settings})
	balanced(t, s, 1200)
	noError(t, s.Stop(ctx, pgtest.Fast))
	if out, err := s.Client(ctx, "pg_checksums", "--check", "-D", m.Overlay); err != nil {
		t.Errorf("pg_checksums: %v: %s", err, out)
	}
}

// sqlError runs a statement that must fail with a code.
func sqlError(t *testing.T, s *pgtest.Server, code, sql string) {
	t.Helper()
	_, err := s.SQL(t.Context(), "postgres", sql)
	if pgerr, ok := errors.AsType[*pgconn.PgError](err); !ok || pgerr.Code != code {
		t.Fatalf("%s: %v, want code %s", sql, err, code)
	}
}

// balanced checks pgbench's invariant and the number of its transactions.
func balanced(t *testing.T, s *pgtest.Server, transactions int) {
	t.Helper()
	if got, err := restoretest.Balanced(t.Context(), s); err != nil || got != transactions {
		t.Fatalf("%d transactions, want %d; error: %v", got, transactions, err)
	}
}

// mounted is a clone's directory and the process that serves it.
type mounted struct {
	fusefs.Options
	process *exec.Cmd
	says    *bufio.Reader
}

// newMounted makes the overlay of a node's directory at an LSN, and mounts it.
func newMounted(t *testing.T, n *nodetest.Node, servers string, primary *pgtest.Server, at pg.LSN) *mounted {
	t.Helper()
	dir := t.TempDir()
	disk := filepath.Join(dir, "disk")
	noError(t, errors.Join(os.Mkdir(disk, 0o755), unix.Mount("tmpfs", disk, "tmpfs", 0, "size=600m")))
	t.Cleanup(func() {
		if err := unix.Unmount(disk, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	owner := accountOfServer(t, primary)
	m := &mounted{Options: fusefs.Options{Overlay: filepath.Join(disk, "overlay"), Mountpoint: filepath.Join(dir, "data"), Owner: int(owner.Uid), Group: int(owner.Gid)}}
	noError(t, os.Mkdir(m.Mountpoint, 0o755))
	began := time.Now()
	tree, from := planned(t, n, at)
	from.Servers = strings.Split(servers, ",")
	described := time.Since(began)
	account := &datadir.Owner{UID: m.Owner, GID: m.Group}
	noError(t, overlay.Create(t.Context(), tree, from, m.Overlay, account))
	created := time.Since(began)
	m.start(t)
	t.Logf("described after %s, created after %s, mounted after %s", described, created, time.Since(began))
	return m
}

// planned describes a node's directory at an LSN.
func planned(t *testing.T, n *nodetest.Node, at pg.LSN) (*datadir.Tree, overlay.Origin) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	client := newClient(t, n)
	src, err := client.Snapshot(ctx, pageapi.Position{LSN: at})
	noError(t, err)
	admin, _, err := client.Admin(ctx)
	noError(t, err)
	tail, err := client.Tail(ctx, src)
	noError(t, err)
	reserved, err := admin.ReserveTimeline(ctx, &pb.ReserveTimelineRequest{Branch: src.Position().Branch, ForkLsn: uint64(tail.End)})
	noError(t, err)
	tree, err := datadir.Plan(ctx, src, datadir.Options{At: at, Timeline: reserved.Timeline, Parents: src.History(), Reason: "mounted", Now: time.Now(), WAL: tail})
	noError(t, err)
	return tree, overlay.Origin{Branch: src.Position().Branch}
}

// start mounts the overlay by a process of its own.
func (m *mounted) start(t *testing.T) {
	t.Helper()
	m.process = exec.Command(everpage, "mount", "--overlay", m.Overlay, "--at", m.Mountpoint, "--wait", "2s")
	m.process.Stderr = os.Stderr
	out, err := m.process.StdoutPipe()
	if err == nil {
		err = m.process.Start()
	}
	noError(t, err)
	process := m.process
	t.Cleanup(func() {
		_ = process.Process.Kill()
		_ = process.Wait()
		if err := fusefs.Abort(m.Mountpoint); err != nil {
			t.Error(err)
		}
	})
	m.says = bufio.NewReader(out)
	m.expect(t, "ready\n")
}

// expect waits for a line that the process prints.
func (m *mounted) expect(t *testing.T, want string) {
	t.Helper()
	for {
		switch line, err := m.says.ReadString('\n'); {
		case err != nil:
			t.Fatalf("everpage mount ended before it said %q: %v", want, err)
		case line == want:
			return
		}
	}
}

// hydrate has the process make all pages local.
func (m *mounted) hydrate(t *testing.T) {
	t.Helper()
	noError(t, m.process.Process.Signal(syscall.SIGUSR1))
	m.expect(t, "hydrated\n")
}

// kill ends the process with SIGKILL, and removes what is left of the mount.
func (m *mounted) kill(t *testing.T) {
	t.Helper()
	_ = m.process.Process.Kill()
	_ = m.process.Wait()
	noError(t, fusefs.Abort(m.Mountpoint))
}

// stop unmounts the directory cleanly.
func (m *mounted) stop(t *testing.T) {
	t.Helper()
	noError(t, m.process.Process.Signal(syscall.SIGTERM))
	noError(t, m.process.Wait())
}

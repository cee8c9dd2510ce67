package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
)

// restoreMountScene is a primary with a tablespace, its node, a supervisor, and a directory to restore to.
type restoreMountScene struct {
	*testing.T
	primary *pgtest.Server
	node    *nodetest.Node
	clones  *nodetest.Clones
	dir     string
}

const restoreMountDigest = "select count(*) || ' ' || sum(hashtext(t::text)) from t"

func restoreMountSetUp(t *testing.T) *restoreMountScene {
	s := &restoreMountScene{T: t, node: newNode(t)}
	settings := primarySettings(map[string]string{"max_wal_size": "32MB", "min_wal_size": "32MB", "wal_keep_size": "0"})
	s.primary = pgtest.New(t, pgtest.Config{Major: pgtest.DefaultMajor, Settings: settings, InitdbArgs: []string{"--data-checksums"}})
	parent := filepath.Join(t.TempDir(), "with space")
	noError(t, s.primary.MakeDir(parent))
	noError(t, s.primary.MakeDir(parent+"/space"))
	s.dir = filepath.Join(parent, "restored")
	s.primary.MustSQL(t, "postgres", fmt.Sprintf("create tablespace space location '%s/space'", parent),
		"create table t tablespace space as select i, md5(i::text) v from generate_series(1, 20000) i", "create index on t (i)")
	attach(t, s.node, s.primary)
	s.primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, s.node, s.primary)
	var err error
	s.clones, err = nodetest.StartClones(s.node)
	noError(t, err)
	t.Cleanup(func() {
		s.node.Run(context.Background(), s.command("--unmount", "--force")...) // it may be unmounted already
		noError(t, s.clones.Close())
	})
	return s
}

func (s *restoreMountScene) command(flags ...string) []string {
	return append([]string{"restore", s.dir, "--clones", s.clones.Dir}, flags...)
}

// state runs --remount or --unmount.
func (s *restoreMountScene) state(flags ...string) string {
	s.Helper()
	var result struct{ State string }
	noError(s.T, s.node.JSON(s.Context(), &result, s.command(flags...)...))
	return result.State
}

func (s *restoreMountScene) expect(state string, flags ...string) {
	s.Helper()
	if got := s.state(flags...); got != state {
		s.Fatalf("restore %s: state %q, want %q", flags, got, state)
	}
}

func (s *restoreMountScene) awaitComplete() {
	s.Helper()
	eventually(s.T, "all pages are local, and released in the cluster", func() (bool, string) {
		state, status := s.state("--remount"), s.node.Must(s.T, "status")
		return state == "complete" && !strings.Contains(status, s.dir), state + "\n" + status
	})
}

func (s *restoreMountScene) start() *pgtest.Server {
	s.Helper()
	return openServer(s.T, s.dir, pgtest.Config{Major: pgtest.DefaultMajor, Settings: map[string]string{"fsync": "on"}})
}

func (s *restoreMountScene) entry() string {
	s.Helper()
	entries, _ := filepath.Glob(s.clones.Dir + "/restore-*")
	if len(entries) != 1 {
		s.Fatalf("the supervisor has the entries %v", entries)
	}
	return filepath.Base(entries[0])
}

func (s *restoreMountScene) signalMount(signal syscall.Signal) {
	s.Helper()
	mount, _, err := s.clones.Processes(s.entry())
	if err != nil || mount == 0 {
		s.Fatalf("no mount process: %v", err)
	}
	noError(s.T, syscall.Kill(mount, signal))
}

func (s *restoreMountScene) digest(server *pgtest.Server) string {
	s.Helper()
	return server.MustSQL(s.T, "postgres", restoreMountDigest)[0][0]
}

// A lost primary is replaced, and its directory ends as an ordinary one without a node and without being copied.
func TestRestoreMountInPlace(t *testing.T) {
	t.Parallel()
	s := restoreMountSetUp(t)
	before := s.digest(s.primary)
	noError(t, s.primary.Kill9(t.Context()))
	refused(t, s.node, 2, []string{"--disk on a primary requires --take-over"}, s.command("--in-place", "--mount", "--disk", "1GB")...)
	refused(t, s.node, 3, []string{"neither a mounted restore"}, s.command("--remount")...)
	s.node.Must(t, s.command("--in-place", "--mount")...)
	server := s.start()
	want(t, server.URI("postgres"), restoreMountDigest, before)
	server.MustSQL(t, "postgres", "update t set v = 'new' where i % 100 = 0")
	after := s.digest(server)
	refused(t, s.node, 1, []string{"mounted restore already"}, s.command("--in-place", "--mount")...)
	refused(t, s.node, 1, []string{"is not a clone"}, "clone", "rm", s.entry(), "--force", "--clones", s.clones.Dir)

	// Neither a mistaken path nor SIGTERM takes the files from a running server.
	tablespaces, _ := filepath.Glob(s.dir + ".tablespaces/*")
	refused(t, s.node, 3, []string{"neither a mounted restore"}, "restore", tablespaces[0], "--remount", "--clones", s.clones.Dir)
	s.signalMount(syscall.SIGTERM)
	s.awaitComplete()
	server.MustSQL(t, "postgres", "checkpoint")
	s.node.Kill9()
	refused(t, s.node, 1, []string{"a server is running"}, s.command("--unmount", "--force")...)
	stored, err := os.Stat(clone.OverlayOf(s.dir))
	noError(t, err)
	noError(t, server.Stop(t.Context(), pgtest.Fast))
	s.expect("ordinary", "--unmount")
	s.expect("ordinary", "--remount")
	if now, err := os.Stat(s.dir); err != nil || !os.SameFile(stored, now) {
		t.Fatalf("the directory is not the former overlay: %v", err)
	}
	noError(t, server.StartAgain(t.Context()))
	want(t, server.URI("postgres"), restoreMountDigest, after)
}

// A small standby never has all pages, so it shows what happens to a directory that depends on the nodes.
func TestRestoreMountOfSmallStandby_Slow(t *testing.T) {
	t.Parallel()
	s := restoreMountSetUp(t)
	create := s.command("--standby", "--mount", "--primary", s.primary.ConnString("postgres"), "--disk")
	refused(t, s.node, 1, []string{"max_wal_size", "at least 192MB"}, append(create, "100MB")...)
	refused(t, s.node, 1, []string{"not enough disk space"}, append(create, "100TB")...)
	s.node.Must(t, append(create, "192MB")...)
	refused(t, s.node, 1, []string{"not local yet"}, s.command("--unmount")...)

	// Patroni deletes all files, and creates the replica again.
	tablespaces, _ := filepath.Glob(s.dir + ".tablespaces/*")
	for _, dir := range append(tablespaces, s.dir) {
		_ = os.RemoveAll(dir) // the mount points themselves are busy
	}
	s.node.Must(t, append(create, "192MB")...)
	standby := s.start()
	follows := func() {
		t.Helper()
		s.primary.MustSQL(t, "postgres", "update t set v = md5(v) where i < 5000", "checkpoint")
		noError(t, standby.WaitReplayed(t.Context(), flushed(t, s.primary).String()))
		want(t, standby.URI("postgres"), restoreMountDigest, s.digest(s.primary))
	}
	follows()

	// The base follows the restartpoints.
	standby.MustSQL(t, "postgres", "checkpoint")
	redo := parseLSN(t, standby.MustSQL(t, "postgres", "select redo_lsn from pg_control_checkpoint()")[0][0])
	eventually(t, "the base has moved", func() (bool, string) {
		base, err := overlay.ReadBase(clone.OverlayOf(s.dir))
		return base.LSN >= redo, fmt.Sprint(base.LSN, err)
	})

	// The server does not outlive its mount.
	s.signalMount(syscall.SIGKILL)
	eventually(t, "the server is gone", func() (bool, string) { return !standby.Running(), "it is running" })
	s.expect("dependent", "--remount")
	noError(t, standby.StartAgain(t.Context()))
	follows()

	// After a reboot its disk is late, and another cluster lies beneath. Even giving it up keeps its pages then.
	noError(t, standby.Kill9(t.Context()))
	_ = s.clones.KillSupervisor() // it reports the signal
	s.signalMount(syscall.SIGKILL)
	eventually(t, "the mount has exited", func() (bool, string) { return overlay.CheckClosed(clone.OverlayOf(s.dir)) == nil, "" })
	noError(t, fusefs.Abort(s.dir))
	if standby.StartAgain(t.Context()) == nil {
		t.Fatal("a server has started on a directory that is not mounted")
	}
	refused(t, s.node, 1, []string{"another supervisor"}, "restore", s.dir, "--remount", "--clones", t.TempDir())
	noError(t, os.Rename(clone.OverlayOf(s.dir), s.dir+".late"))
	noError(t, os.Mkdir(s.dir+"/global", 0o700))
	noError(t, os.WriteFile(s.dir+"/global/pg_control", nil, 0o600))
	noError(t, s.clones.Supervise())
	refused(t, s.node, 1, []string{"check that the file system is mounted"}, s.command("--remount")...)
	noError(t, os.RemoveAll(s.dir))
	s.expect("abandoned", "--unmount", "--force")
	if status := s.node.Must(t, "status"); !strings.Contains(status, s.dir) {
		t.Fatalf("the lease is gone:\n%s", status)
	}

	// The overlay alone is enough to mount it again.
	noError(t, os.Rename(s.dir+".late", clone.OverlayOf(s.dir)))
	s.expect("dependent", "--remount")
	noError(t, standby.StartAgain(t.Context()))
	follows()

	// After a promotion it fetches all pages, and the next crash leaves an ordinary directory.
	standby.MustSQL(t, "postgres", "select pg_promote()", "delete from t where i > 19000")
	promoted := s.digest(standby)
	s.awaitComplete()
	s.signalMount(syscall.SIGKILL)
	eventually(t, "the server is gone", func() (bool, string) { return !standby.Running(), "it is running" })
	s.expect("ordinary", "--remount")
	noError(t, standby.StartAgain(t.Context()))
	want(t, standby.URI("postgres"), restoreMountDigest, promoted)
}

// A standby clone refuses a disk that it would fill, and says that it is behind the latest commit.
func TestStandbyCloneChecksSpaceAndReportsLag_Slow(t *testing.T) {
	t.Parallel()
	s := restoreMountSetUp(t)
	bin := binOf(t, pgtest.DefaultMajor)
	s.primary.MustSQL(t, "postgres", "insert into t values (0)")
	create := []string{"clone", "create", "reports", "--standby", "--pg-bin", bin, "--clones"}
	wantText(t, s.node.Must(t, append(create, s.clones.Dir, "--disk", "192MB")...), "is catching up")
	small, err := os.MkdirTemp("/tmp", "evc") // a socket's path is short
	noError(t, err)
	defer os.Remove(small)
	noError(t, syscall.Mount("none", small, "tmpfs", 0, "size=64m,mode=755"))
	defer syscall.Unmount(small, syscall.MNT_DETACH)
	clones, err := nodetest.StartClonesIn(small, s.node)
	noError(t, err)
	defer clones.Close()
	refused(t, s.node, 1, []string{"not enough disk space", "--disk"}, append(create, small)...)
}

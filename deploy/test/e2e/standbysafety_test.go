package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

// A synchronous standby is ahead of all nodes when the primary and one node die. It can be promoted, and keeps every row.
// A recovery cannot know whether the missing node has more, and stops instead of opening.
func TestStandbyOutlivesPrimaryAndNode(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	nodes := newCluster(t, 3)
	archive := sharedDirectory(t)
	primary := smallSegmentPrimary(t, 0)
	attach(t, nodes[0], primary)
	base := filepath.Join(t.TempDir(), "base")
	noError(t, primary.Basebackup(ctx, base))
	for _, n := range nodes {
		caughtUp(t, n, primary)
	}
	standbys := map[string]*pgtest.Server{}
	for name, args := range map[string][]string{
		"streaming": {"--primary", fmt.Sprintf("host=127.0.0.1 port=%d user=postgres application_name=streaming", primary.Port())},
		"fetching":  nil,
	} {
		dir := filepath.Join(t.TempDir(), name)
		nodes[0].Must(t, append([]string{"restore", dir, "--standby", "--quiet"}, args...)...)
		var settings map[string]string
		if args == nil {
			settings = pgtest.Merge(pgtest.ArchiveSettings(archive), map[string]string{"archive_mode": "always"})
		}
		standbys[name] = mustOpenDirectory(t, dir, 0, settings)
	}
	primary.MustSQL(t, "postgres", "alter system set synchronous_standby_names = streaming", "select pg_reload_conf()")
	finished := finishSegment(t, primary)
	primary.MustSQL(t, "postgres", "insert into log values (0)")
	for _, n := range nodes {
		caughtUp(t, n, primary)
	}
	waitDigest(t, "the fetching standby", standbys["fetching"], primary)
	unfinished := primary.MustSQL(t, "postgres", "select pg_walfile_name(pg_current_wal_lsn())")[0][0]
	eventually(t, "the fetching standby archives the finished segment", func() (bool, string) {
		_, err := os.Stat(filepath.Join(archive, finished))
		return err == nil, standbys["fetching"].LogTail()
	})

	stallWALSenders(t, primary, "application_name <> 'streaming'")
	primary.MustSQL(t, "postgres", "insert into log select g, md5(g::text) from generate_series(1, 1000) g")
	waitDigest(t, "the streaming standby", standbys["streaming"], primary)
	noError(t, primary.Kill9(ctx))
	nodes[0].Kill9() // the only one that restore was given
	for _, n := range nodes[1:] {
		waitState(t, n, "waiting", "")
	}
	for name, rows := range map[string]string{"streaming": "1001 rows, sum 500500", "fetching": "1 rows, sum 0"} {
		s := standbys[name]
		eventually(t, name+" has asked the remaining nodes", func() (bool, string) {
			log, _ := os.ReadFile(s.LogFile())
			return strings.Contains(string(log), "may have more of "+unfinished), s.LogTail()
		})
		if _, err := os.Stat(filepath.Join(archive, unfinished)); err == nil {
			t.Errorf("the unfinished segment %s was archived", unfinished)
		}
		s.MustSQL(t, "postgres", "select pg_promote()")
		noError(t, s.Kill9(ctx))
		noError(t, s.StartAgain(ctx))
		if got := s.MustSQL(t, "postgres", "select ("+logDigest+") || ', ' || pg_is_in_recovery()")[0][0]; got != rows+", false" {
			t.Errorf("%s after its promotion and a crash: %s, want %s", name, got, rows)
		}
	}
	command := strings.Replace(fetchCommand(nodes[1].Address()), "20s", "1s", 1)
	if got, err := recoverBackup(t, base, map[string]string{"restore_command": command}); err == nil || !strings.Contains(err.Error(), "could not restore file") {
		t.Errorf("a recovery while a node is away: %q, error %v; want it to stop", got, err)
	}
}

// Clones take no timeline, and the number that a plain copy takes is no obstacle: after two restores in place, recoveries
// and standbys from before arrive on the new primary's timeline.
func TestTimelinesAfterRestoresInPlace_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n := newNode(t)
	archive := sharedDirectory(t)
	port := freePort(t)
	primary := smallSegmentPrimary(t, port, pgtest.ArchiveSettings(archive))
	attach(t, n, primary)
	base := filepath.Join(t.TempDir(), "base")
	noError(t, primary.Basebackup(ctx, base))
	behind := newStandby(t, primary, "behind", pgtest.Config{Dir: t.TempDir(), Settings: map[string]string{"restore_command": fetchCommand(n.Address())}})
	noError(t, behind.Stop(ctx, pgtest.Fast))
	// These two look for a newer timeline at their start, when there is none. Their first fetch of a segment after the
	// backup's is held back until the cluster follows the restored primary.
	gate := filepath.Join(sharedDirectory(t), "open")
	lagging := map[string]*pgtest.Server{}
	primary.MustSQL(t, "postgres", "checkpoint")
	held := finishSegment(t, primary)
	caughtUp(t, n, primary)
	for _, timeline := range []string{"latest", "current"} {
		dir := filepath.Join(t.TempDir(), timeline)
		n.Must(t, "restore", dir, "--standby", "--quiet")
		command := fmt.Sprintf(`case %%f in *.history|%s) ;; *) until [ -e %s ]; do sleep 0.2; done;; esac; %s`, held, gate, fetchCommand(n.Address()))
		lagging[timeline] = mustOpenDirectory(t, dir, 0, map[string]string{"restore_command": command, "recovery_target_timeline": timeline})
	}
	h := newCloneHome(t, n)
	var firstFork string
	for round, timeline := range []uint32{2, 6} {
		primary.MustSQL(t, "postgres", fmt.Sprintf("insert into log values (%d)", round+1))
		good := caughtUp(t, n, primary).String()
		primary.MustSQL(t, "postgres", "delete from log")
		finishSegment(t, primary)
		waitArchived(t, primary)
		caughtUp(t, n, primary)
		if round == 0 {
			firstFork = good
			bin := binOf(t, primary.Major())
			h.create(t, "look", "--lsn", good, "--pg-bin", bin)
		} else {
			// Timeline 3 is a plain copy's, 4 is never started, and 5 is tried on another port, where it archives its history.
			n.Must(t, "restore", filepath.Join(t.TempDir(), "copy"), "--lsn", good, "--quiet")
			n.Must(t, "restore", filepath.Join(t.TempDir(), "unused"), "--in-place", "--lsn", good, "--quiet")
			dir := filepath.Join(t.TempDir(), "tried")
			n.Must(t, "restore", dir, "--in-place", "--lsn", good, "--quiet")
			tried := mustOpenDirectory(t, dir, 0, nil)
			waitArchived(t, tried)
			noError(t, tried.Stop(ctx, pgtest.Immediate))
		}
		dir := filepath.Join(t.TempDir(), "primary")
		n.Must(t, "restore", dir, "--in-place", "--lsn", good, "--quiet")
		noError(t, primary.Stop(ctx, pgtest.Immediate))
		primary = mustOpenDirectory(t, dir, port, nil)
		onBranch(t, n, uint32(round+2), timeline)
	}
	primary.MustSQL(t, "postgres", "insert into log values (100)")
	caughtUp(t, n, primary)
	const rows = "3 rows, sum 103"

	noError(t, os.WriteFile(gate, nil, 0o644))
	waitDigest(t, "a lagging standby", lagging["latest"], primary)
	eventually(t, "a standby that is pinned to timeline 1 replays the delete", func() (bool, string) {
		got, err := lagging["current"].Value(ctx, "postgres", "select count(*) = 0 and pg_last_wal_replay_lsn() > '"+firstFork+"' from log")
		return got == "t", fmt.Sprintf("%q, error %v; log: %s", got, err, lagging["current"].LogTail())
	})

	// The last checkpoint is still the one that the restore wrote.
	dir := filepath.Join(t.TempDir(), "standby")
	n.Must(t, "restore", dir, "--standby", "--quiet")
	waitDigest(t, "a new standby", mustOpenDirectory(t, dir, 0, nil), primary)

	noError(t, behind.StartAgain(ctx))
	waitDigest(t, "a standby from timeline 1", behind, primary)

	finishSegment(t, primary)
	waitArchived(t, primary)
	for _, dir := range []string{archive, primary.WALDir()} { // standbys ask the primary for each
		histories, _ := filepath.Glob(filepath.Join(dir, "*.history"))
		for i := range histories {
			histories[i] = filepath.Base(histories[i])
		}
		if want := []string{"00000002.history", "00000003.history", "00000004.history", "00000005.history", "00000006.history"}; !slices.Equal(histories, want) {
			t.Errorf("%s has %v, want %v", dir, histories, want)
		}
	}
	for name, command := range map[string]string{"wal fetch": fetchCommand(n.Address()), "the archive": copyCommand(archive)} {
		if got, err := recoverBackup(t, base, map[string]string{"restore_command": command}); got != rows {
			t.Errorf("a recovery from %s: %q, want %q; error: %v", name, got, rows, err)
		}
	}
	refused(t, n, 1, nil, "wal", "fetch", "00000007.history", filepath.Join(t.TempDir(), "history"))
}

// A standby that could not start is not written, and one that has to wait says why.
func TestNewStandbyNeedsItsWAL_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n := newNode(t, "--wal-keep-size", "2MB", "--store", "file://"+t.TempDir(), "--gc-grace", "1s", "--archive-every", "1s")
	primary := smallSegmentPrimary(t, 0)
	attach(t, n, primary)
	finishSegment(t, primary)
	segment := primary.MustSQL(t, "postgres", "checkpoint", "select redo_wal_file from pg_control_checkpoint()")[0][0]
	eventually(t, "the WAL of the last checkpoint is removed", func() (bool, string) {
		for range 4 {
			finishSegment(t, primary)
		}
		caughtUp(t, n, primary)
		n.Must(t, "backup", "now")
		n.Must(t, "gc")
		r := n.Run(ctx, "wal", "fetch", segment, filepath.Join(t.TempDir(), "segment"))
		return r.Code == 126 && strings.Contains(r.Stderr, "has been removed") && !strings.Contains(r.Stderr, "unreachable node"), r.Stderr
	})
	dir := filepath.Join(t.TempDir(), "standby")
	refused(t, n, 4, []string{"has been removed", "CHECKPOINT"}, "restore", dir, "--standby")
	if _, err := os.Stat(dir); err == nil {
		t.Errorf("%s was written", dir)
	}

	if os.Geteuid() == 0 { // nobody else restores for another user
		hidden := filepath.Join(t.TempDir(), "everpage")
		noError(t, errors.Join(os.Link(everpage, hidden), os.Chmod(filepath.Dir(hidden), 0o700)))
		out, err := exec.Command(hidden, "restore", filepath.Join(primary.SocketDir(), "standby"), "--standby", "--server", n.Address()).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "cannot run "+hidden) {
			t.Errorf("a standby whose owner cannot run its restore_command: %s, error: %v", out, err)
		}
	}

	open, err := primary.Conn(ctx, "postgres")
	noError(t, err)
	defer open.Close(ctx)
	if _, err := open.Exec(ctx, "begin;"+strings.Repeat("savepoint s; insert into log values (1);", 70)); err != nil {
		t.Fatal(err)
	}
	primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, n, primary)
	if r := n.Run(ctx, "restore", dir, "--standby", "--quiet"); r.Code != 0 || !strings.Contains(r.Stderr, "subtransactions") {
		t.Fatalf("restore: exit code %d, want 0 and a warning about subtransactions: %s", r.Code, r.Stderr)
	}
	if _, err := open.Exec(ctx, "commit"); err != nil {
		t.Fatal(err)
	}
	primary.MustSQL(t, "postgres", "checkpoint")
	waitDigest(t, "the standby", mustOpenDirectory(t, dir, 0, nil), primary)
}

// A standby and pg_receivewal stream from everpage sql through failovers, without an error.
func TestStreamingFromSQLOverFailovers_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n := newNode(t)
	ports := []int{freePort(t), freePort(t)}
	primary := smallSegmentPrimary(t, ports[0])
	n.Must(t, "attach", fmt.Sprintf("host=127.0.0.1,127.0.0.1 port=%d,%d user=postgres dbname=postgres target_session_attrs=read-write", ports[0], ports[1]), "--wait", "--quiet")
	primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, n, primary)
	from := streamerConninfo(newCloneHome(t, n).serveSQL(t, n))

	// A rate can only make it slower, so a busy machine does no harm.
	const rate = 16 << 20
	dir := filepath.Join(t.TempDir(), "standby")
	began := time.Now()
	if out, err := primary.Client(ctx, "pg_basebackup", "-D", dir, "-d", from, "-R", "--no-sync", "--max-rate", fmt.Sprint(rate>>10)); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	if took, least := time.Since(began), time.Second; took < least { // a new cluster has more than 18 MB
		t.Errorf("the base backup took %s, want %s or more at %d bytes a second", took, least, rate)
	}
	standby := mustOpenDirectory(t, dir, 0, nil)
	receiver := startWALReceiver(t, primary, from)
	for round := range 2 {
		next := newStandby(t, primary, "next", pgtest.Config{Dir: t.TempDir(), Port: ports[(round+1)%2]})
		primary.MustSQL(t, "postgres", "insert into log values (1)")
		waitDigest(t, "the standby", standby, primary)
		noError(t, primary.Stop(ctx, pgtest.Fast))
		primary = next
		primary.MustSQL(t, "postgres", "select pg_promote()", "insert into log values (2)")
		waitDigest(t, "the standby, after a failover,", standby, primary)
		segment := finishSegment(t, primary)
		eventually(t, "pg_receivewal has "+segment, func() (bool, string) { return receiver.has(segment), receiver.log() })
	}
	if log := receiver.log(); log != "" {
		t.Errorf("pg_receivewal failed: %s", log)
	}
}

// Two timelines leave the first one in the same segment, the newer one earlier. A base backup from everpage sql gets none
// of the WAL between the two forks.
func TestStreamingFromSQLAfterTwoForks_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n := newNode(t)
	port := freePort(t)
	primary := smallSegmentPrimary(t, port)
	attach(t, n, primary)
	var targets []string
	for range 2 {
		primary.MustSQL(t, "postgres", "insert into log select generate_series(1, 100)")
		targets = append(targets, caughtUp(t, n, primary).String())
	}
	for i, target := range []string{targets[1], targets[0]} {
		dir := filepath.Join(t.TempDir(), "primary")
		n.Must(t, "restore", dir, "--in-place", "--lsn", target, "--quiet")
		noError(t, primary.Stop(ctx, pgtest.Immediate))
		primary = mustOpenDirectory(t, dir, port, nil)
		onBranch(t, n, uint32(i+2), uint32(i+2))
	}
	primary.MustSQL(t, "postgres", "insert into log values (7)")
	caughtUp(t, n, primary)
	dir := filepath.Join(t.TempDir(), "standby")
	if out, err := primary.Client(ctx, "pg_basebackup", "-D", dir, "-d", streamerConninfo(newCloneHome(t, n).serveSQL(t, n)), "-R", "--no-sync"); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	if out, err := primary.Client(ctx, "pg_verifybackup", dir); err != nil {
		t.Errorf("%s, %v", out, err)
	}
	waitDigest(t, "the standby", mustOpenDirectory(t, dir, 0, nil), primary)
}

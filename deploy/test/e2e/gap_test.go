package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Three nodes are detached while the primary fails over and removes its WAL. Only one has a restore command, and it
// neither leads nor streams from the primary.
func TestGapIsClosedFromTheArchive_Slow(t *testing.T) {
	t.Parallel()
	shortenTimers(t)
	s := pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--wal-segsize=1"}, Settings: primarySettings(
		pgtest.ArchiveSettings("../wal archive"), map[string]string{"autovacuum": "off", "wal_keep_size": "0"})})
	archive := filepath.Join(s.DataDir(), "../wal archive")
	must := func(errs ...error) {
		t.Helper()
		noError(t, errors.Join(errs...))
	}
	must(s.MakeDir(archive))
	removeWAL := func() {
		for range 3 {
			s.MustSQL(t, "postgres", "insert into t select generate_series(1, 20000)", "select pg_switch_wal()")
			must(s.WaitTrue(t.Context(), "select count(*) = 0 from pg_ls_archive_statusdir() where name like '%.ready'"))
			s.MustSQL(t, "postgres", "checkpoint")
		}
	}
	s.MustSQL(t, "postgres", "create table t (i int)")
	nodes := newCluster(t, 2, "--direct", "1", "--wal-keep-size", "8MB")
	command := fmt.Sprintf(`test -e "%[1]s/key" || { echo bad key hunter2; exit 1; }; cp "%[1]s/%%f" %%p`, archive)
	nodes = append(nodes, joinNode(t, "node3", nodes[0], "--direct", "1", "--wal-keep-size", "8MB",
		"--restore-command", "false %f %p", "--source-restore-command", "default="+command))
	attach(t, nodes[0], s)
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	nodes[0].Must(t, "detach")
	removeWAL()
	must(s.Stop(t.Context(), pgtest.Fast), s.MakeStandby(), s.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "select pg_promote()")
	removeWAL()

	nodes[0].Must(t, "attach", s.URI("postgres"))
	waitState(t, nodes[0], "waiting", "restore command of node node3")
	var doctor nodetest.Result
	eventually(t, "doctor reports the command", func() (bool, string) {
		doctor = nodes[0].Run(t.Context(), "doctor")
		return doctor.Code != 0 && strings.Contains(doctor.Stdout, "exit status 1"), doctor.Stdout
	})
	if strings.Contains(doctor.Stdout+nodes[2].Must(t, "status", "-o", "json"), "hunter2") || !strings.Contains(nodes[2].Log(), "hunter2") {
		t.Error("the command's output must appear in the log, and only there")
	}
	must(os.WriteFile(archive+"/key", nil, 0o600))
	onBranch(t, nodes[0], 2, 2)
	for _, n := range nodes {
		waitState(t, n, "streaming", "")
		caughtUp(t, n, s)
	}
	if out := nodes[0].Must(t, "history", "list"); !strings.Contains(out, "2 (main) of 1") {
		t.Fatalf("the history did not continue:\n%s", out)
	}
	compareStopped(t, nodes[0], s)

	// A hole starts a new history, even if the leader streams from a peer.
	must(s.StartAgain(t.Context()))
	nodes[0].Must(t, "detach")
	removeWAL()
	segments, err := pgtest.Segments(archive)
	must(err, os.Remove(filepath.Join(archive, filepath.Base(segments[len(segments)-3]))), os.Remove(archive+"/key"))
	nodes[0].Must(t, "attach", s.URI("postgres"))
	nodes[0].Kill9()
	must(nodes[1].NewLeader(t.Context(), "node1"), nodes[0].StartAgain(t.Context()))
	waitState(t, nodes[0], "waiting", "restore command of node node3")
	must(os.WriteFile(archive+"/key", nil, 0o600))
	onBranch(t, nodes[0], 3, 2)
}

package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/pgtest"
)

// A primary gets a limit, is resized, leaves a history as doctor advises, and ends as an ordinary directory.
func TestRestoreDisk_Slow(t *testing.T) {
	t.Parallel()
	http := fmt.Sprintf("127.0.0.1:%d", freePort(t))
	s := newSuccession(t, "node1", newNode(t, "--http", http, "--store", "file://"+t.TempDir()))
	reconfigure(t, s.primary, "wal_keep_size", "0")
	commit(t, s.primary, 1, 5)
	s.node.Must(t, "backup", "now")
	refused(t, s.node, 2, []string{"requires --take-over"}, s.restore("first", "--in-place", "--mount", "--disk", "1GB")...)
	refused(t, s.node, 1, []string{"at least 192MB"}, s.takeOver("first", "--mount", "--disk", "100MB")...)
	s.wantFence(false)

	noError(t, s.primary.Stop(t.Context(), pgtest.Fast))
	first := s.moveWithLimit("first", "512MB")
	want(t, first.URI("postgres"), "show wal_keep_size", "64MB")
	s.checkResizing("first")
	s.checkSmallPrimaryReports(http)
	s.checkReplicaKeepsLimit(first)

	setSynchronous(t, first, "") // this also removes the comments of postgresql.auto.conf
	output(t, s.node, "attach", s.conninfo(), "--new-history", "--wait", "--quiet")
	setSynchronous(t, first, "node1")
	commitSynchronously(t, first)
	s.node.Must(t, "backup", "now")
	noError(t, first.Stop(t.Context(), pgtest.Immediate))
	second := s.moveWithLimit("second", "192MB")
	want(t, second.URI("postgres"), "show wal_keep_size", "24MB")
	wantText(t, s.node.Run(t.Context(), "doctor", "--clones", s.home.Dir).Stdout, "was taken over")
	output(t, s.node, s.restore("first", "--unmount", "--force")...)
	noError(t, os.RemoveAll(s.dir("first.everpage")))

	refused(t, s.node, 1, []string{"--remount --disk all"}, s.restore("second", "--unmount")...)
	s.resizeTo("second", "all", 0)
	refused(t, s.node, 1, []string{"--take-over"}, s.restore("second", "--remount", "--disk", "1GB")...)
	eventually(t, "all pages are local", func() (bool, string) {
		text := s.node.Must(t, s.restore("second", "--remount", "--disk", "all")...)
		return strings.Contains(text, "has all pages"), text
	})
	noError(t, second.Stop(t.Context(), pgtest.Fast))
	wantText(t, output(t, s.node, s.restore("second", "--unmount")...), "ordinary")
	s.resizeTo("second", "all", 0)
	refused(t, s.node, 1, []string{"--take-over"}, s.restore("second", "--remount", "--disk", "1GB")...)
	noError(t, second.StartAgain(t.Context()))
	want(t, second.URI("postgres"), countLog, "5")
}

func (s *succession) moveWithLimit(name, limit string) *pgtest.Server {
	s.t.Helper()
	began := time.Now()
	output(s.t, s.node, s.takeOver(name, "--mount", "--disk", limit)...)
	mounted := time.Since(began)
	server := s.start(name, s.spare)
	started := time.Since(began)
	commitSynchronously(s.t, server)
	s.t.Logf("mounted after %s, started after %s, committed after %s", mounted, started, time.Since(began))
	return server
}

func (s *succession) resizeTo(name, size string, limit int64) {
	s.t.Helper()
	var result struct{ Limit int64 }
	noError(s.t, s.node.JSON(s.t.Context(), &result, s.restore(name, "--remount", "--disk", size)...))
	if result.Limit != limit {
		s.t.Fatalf("--disk %s: the limit is %d", size, result.Limit)
	}
}

// checkResizing leaves a limit of 256 MB.
func (s *succession) checkResizing(name string) {
	t := s.t
	refused(t, s.node, 2, []string{"--disk all"}, s.restore(name, "--remount", "--disk", "0")...)
	refused(t, s.node, 1, []string{"SET wal_keep_size = '24MB'"}, s.restore(name, "--remount", "--disk", "192MB")...)
	refused(t, s.node, 1, []string{"not enough disk space"}, s.restore(name, "--remount", "--disk", "1000TB")...)
	s.resizeTo(name, "600MB", 600<<20)
	s.resizeTo(name, "256MB", 256<<20)
	wantText(t, output(t, s.node, s.restore(name, "--remount")...), "its limit is 256 MB")
}

func (s *succession) checkSmallPrimaryReports(http string) {
	t := s.t
	eventually(t, "status shows the limit and the space", func() (bool, string) {
		text := s.node.Must(t, "status")
		return strings.Contains(text, "of 256 MB") && strings.Contains(text, "unlogged 0 bytes"), text
	})
	wantText(t, output(t, s.node, "status"), "reads")
	wantText(t, s.node.Must(t, "status", "-o", "json"), `"miss_ratio"`)
	wantText(t, ask(t, http, "/metrics", 200, `kind="wal"`), "everpage_mount_eviction_behind{")
	findings := s.node.Run(t.Context(), "doctor", "--clones", s.home.Dir).Stdout
	wantText(t, findings, "ok     mounts")
	if strings.Contains(findings, "64GB") {
		t.Errorf("the advice ignores the size of the disk:\n%s", findings)
	}
}

func (s *succession) checkReplicaKeepsLimit(primary *pgtest.Server) {
	t := s.t
	primary.MustSQL(t, "postgres", "checkpoint")
	caughtUp(t, s.node, primary)
	wantText(t, output(t, s.node, s.restore("replica", "--standby", "--mount", "--disk", "192MB", "--keep-limit")...), "also once promoted")
	s.resizeTo("replica", "200MB", 200<<20)
	s.unmount("replica")
	noError(t, os.RemoveAll(s.dir("replica.everpage")))
}

//go:build long

package e2e

import (
	"path/filepath"
	"strings"
	"testing"

	"everpage/cmd/compute/clone"
)

// The node's redo changes one byte of a row, so that only the primary has the right page.
func TestSmallPrimaryNoticesFaultyRedo(t *testing.T) {
	const right, wrong, query = "redo is right", "redo is tight", "select verdict from victim"
	const mismatchFinding = "differ from the nodes"
	s := newSmallSuccession(t, buildVariant(t, faultyRedo))
	first := s.primary
	first.MustSQL(t, "postgres", "create table victim (verdict text)", "insert into victim values ('"+right+"')", "checkpoint")
	path := mustQuery(t, first.URI("postgres"), "select pg_relation_filepath('victim')")
	s.overflow(wideTable("wide", overflowPages, 10))
	for range 2 { // a mismatch counts only once a later checkpoint has not resolved it
		s.overflow("update wide set version = version + 1")
	}

	finding := diagnosed(t, s.node, "mounts", mismatchFinding)
	wantText(t, finding.Cause, filepath.Base(path))
	if !strings.Contains(textOfFile(t, filepath.Join(clone.OverlayOf(first.DataDir()), path)), right) {
		t.Error("the page is no longer local")
	}
	mountSite{t: t, node: s.node, home: s.home, dir: first.DataDir()}.crashMount(first)
	want(t, first.URI("postgres"), query, right)
	commitSynchronously(t, first)
	diagnosed(t, s.node, "mounts", mismatchFinding)

	// The warning is true, and comes in time to give the history back.
	text := output(t, s.node, s.takeOver("hasty", "--mount", "--disk", smallestDisk)...)
	wantText(t, text, "may be wrong", first.DataDir())
	hasty := s.start("hasty", 0)
	want(t, hasty.URI("postgres"), query, wrong)
	noError(t, hasty.Close())
	output(t, s.node, suggested(t, text, "history give-back")...)
	commitSynchronously(t, first)

	intact, lineage := s.digest(), mainLineage(t, s.node)
	wantText(t, finding.Cure, "synchronous_standby_names", "--new-history", "backup now", "--take-over")
	setSynchronous(t, first, "")
	output(t, s.node, "attach", s.conninfo(), "--new-history", "--wait", "--quiet")
	awaitNewHistory(t, s.node, lineage)
	setSynchronous(t, first, "node1")
	s.node.Must(t, "backup", "now")
	s.spare = first.Port() // only this host is attached now
	s.move("second")
	want(t, s.primary.URI("postgres"), query, right)
	want(t, s.primary.URI("postgres"), "show synchronous_standby_names", "node1")
	want(t, s.primary.URI("postgres"), digestOfWide, intact)
	s.wantHealthyMount(s.primary)
}

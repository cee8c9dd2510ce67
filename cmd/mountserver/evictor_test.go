package mountserver

import (
	"strings"
	"testing"

	"everpage/pageapi"
)

func TestPassSkipsUnreadablePages(t *testing.T) {
	const blocks = 512
	for unreadable, matters := range map[int64]bool{1: false, blocks - 8: true} {
		e := newEvictor(t, fakeNode{blocks: blocks, lost: uint32(blocks - unreadable)}, pageapi.MountStandby)
		e.budget.resize(6 << 20)
		writeZeros(t, e, tablePath, blocks)
		writeZeros(t, e, "other", 384) // so that all pages are wanted
		result, err := e.pass(t.Context())
		if local := localPages(t, e); result != progressing || local != unreadable {
			t.Errorf("%d pages are unreadable, but %d stay, with outcome %d: %v", unreadable, local, result, err)
		}
		if reported := err != nil && strings.Contains(err.Error(), "its record is unknown"); reported != matters {
			t.Errorf("%d pages are unreadable: %v", unreadable, err)
		}
	}
}

func TestExcessNamesTheLargestKindOfSpace(t *testing.T) {
	for path, want := range map[string]string{
		"pg_wal/segment":  "of WAL, which cannot be evicted: find what retains",
		"base/pgsql_tmp1": "of temporary files and tables, which cannot be evicted: end the sessions",
		"server.log":      "of other files, which cannot be evicted: move any logs",
		"global/20000":    "of pages of tables and indexes: wait",
	} {
		e := newEvictor(t, fakeNode{}, pageapi.MountStandby)
		e.budget.resize(4 << 20)
		writeZeros(t, e, path, 512)
		e.reporter.measure()
		_, err := e.pass(t.Context())
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", path, err)
		}
	}
}

package mountserver

import (
	"os"
	"path/filepath"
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

func TestStoppedServerGetsHalfOfTheReserve(t *testing.T) {
	e := newEvictor(t, fakeNode{}, pageapi.MountStandby)
	e.budget.resize(100 << 20)
	wantReserve := func(when string, want int64) {
		t.Helper()
		must(t, e.keepReserve())
		info, err := os.Stat(filepath.Join(e.Overlay, ".everpage", "reserve"))
		must(t, err)
		if info.Size() != want {
			t.Errorf("%s, the reserve has %d bytes, want %d", when, info.Size(), want)
		}
	}
	const whole = reserveShare << 20
	e.cedeIfStuck(stalled, errStoreBehind)
	wantReserve("while the store is behind", whole)
	e.cedeIfStuck(stalled, errNodesBehind)
	wantReserve("while the nodes lack the server's WAL", whole/2)
	writeZeros(t, e, "postmaster.pid", 1)
	e.cedeIfStuck(stalled, errNodesBehind)
	wantReserve("while the server starts", whole/2)
	must(t, e.advance(t.Context(), endOf(1)))
	e.cedeIfStuck(exhausted, nil)
	wantReserve("after a move", whole)
}

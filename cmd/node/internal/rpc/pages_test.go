package rpc

import (
	"time"

	"context"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	"everpage/redo"
	"everpage/wal/pg"
)

// testPages is a page service over a store in memory, with a branch that stands at p.
func testPages(t *testing.T, p chunk.Progress) *pages {
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	w, err := store.Writer(1)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	if err := w.Commit(p); err != nil {
		t.Fatal(err)
	}
	return &pages{store: store, state: func() *fsm.State { return &fsm.State{} },
		read: func(pg.PageKey, pg.LSN) {}, name: func(pg.RelFork) string { return "" }, awaitLatest: func(context.Context, uint32) error { return nil },
		main: func() uint32 { return 1 }, behind: func(uint32, pg.LSN) string { return "the test has no more" }}
}

func TestUnprovenIsRefusedWhateverIsAsked(t *testing.T) {
	p := testPages(t, chunk.Progress{Start: 0x1000, Consistent: 0x2000, Readable: 0x5000, Resume: 0x5000, Unproven: 0x4000, UnprovenReason: "a record of nobody's"})
	for _, c := range []struct {
		lsn  pg.LSN
		code pageapi.Code
	}{{0x3FFF, pageapi.OK}, {0x4000, pageapi.Corrupt}, {0x5000, pageapi.Corrupt}, {0, pageapi.Corrupt}, {0x1FFF, pageapi.OutOfWindow}} {
		at, err := p.Position(context.Background(), pageapi.Position{LSN: c.lsn}, time.Second)
		if got := pageapi.CodeOf(err); got != c.code {
			t.Errorf("position %s became %s: %v (code %v), want code %v", c.lsn, at.LSN, err, got, c.code)
		}
	}
}

// TestPositionAtHand: with a context that has ended nothing is waited for.
func TestPositionAtHand(t *testing.T) {
	p := testPages(t, chunk.Progress{Start: 0x1000, Consistent: 0x2000, Readable: 0x5000, Resume: 0x5000})
	over, cancel := context.WithCancel(t.Context())
	cancel()
	for lsn, code := range map[pg.LSN]pageapi.Code{0x5000: pageapi.OK, 0x5001: pageapi.Unavailable} {
		if _, err := p.Position(over, pageapi.Position{LSN: lsn}, time.Hour); pageapi.CodeOf(err) != code {
			t.Errorf("%s: %v, want code %v", lsn, err, code)
		}
	}
}

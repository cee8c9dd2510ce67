package retention

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"everpage/chunk"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

func TestImportIsKeptForOnePeriod(t *testing.T) {
	r, s := New(Options{}), &fsm.State{}
	s.Retention, s.Follow.Kind = time.Hour, pg.KindReplay
	first := r.importIsNew(s)
	if r.importSeen.Store(new(time.Now().Add(-time.Hour))); !first || r.importIsNew(s) {
		t.Errorf("kept at first: %t, and a period later: %t", first, r.importIsNew(s))
	}
}

// The page store's pins follow the leases. A state that is out of date takes none away, and brings none back.
func TestPinsFollowLeases(t *testing.T) {
	store := newStore(t)
	w, err := store.Writer(1)
	must(t, err)
	must(t, w.Commit(chunk.Progress{Start: 10, Consistent: 10, Readable: 100, Resume: 100}))
	w.Close()
	must(t, store.Flush())
	r := New(Options{Store: store, Log: slog.New(slog.DiscardHandler)})
	for _, c := range []struct {
		what         string
		applied      pg.LSN
		leases, pins []pg.LSN
		pass         bool
	}{
		{"the horizon passes two leases", 50, []pg.LSN{30, 40, 60}, []pg.LSN{30, 40}, true},
		{"a state from before the leases", 20, nil, []pg.LSN{30, 40}, false},
		{"a lease ends", 50, []pg.LSN{40}, []pg.LSN{40}, true},
		{"a state from before its end", 50, []pg.LSN{30, 40}, []pg.LSN{40}, false},
		{"a horizon that is not durable here", 200, []pg.LSN{40, 60}, []pg.LSN{40}, false},
	} {
		s := &fsm.State{Horizons: []fsm.Horizon{{Branch: 1, Applied: c.applied}}}
		for _, at := range c.leases {
			s.Leases = append(s.Leases, fsm.Lease{Branch: 1, LSN: at, Moment: true})
		}
		must(t, r.take(s, 1))
		if p, _ := store.Progress(1); p.Horizon != 50 || !slices.Equal(p.Pins, c.pins) || r.worthPass(1) != c.pass {
			t.Fatalf("%s: horizon %s, pins %v, worth a pass: %v", c.what, p.Horizon, p.Pins, r.worthPass(1))
		}
		_, err := r.pass(t.Context(), 1, chunk.CollectOptions{})
		must(t, err)
	}
}

package follow

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/fanout"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
)

// watchedTree has the root r, which feeds a and b. Node a feeds c.
type watchedTree struct {
	*feederWatch
	tree    fanout.Tree
	spooled map[string]pg.LSN
	rootFed bool
}

func newWatchedTree(self, feeder string) *watchedTree {
	w := &watchedTree{spooled: map[string]pg.LSN{"a": 1, "b": 1, "c": 1, "r": 1}}
	w.tree = fanout.Lay([]fanout.Node{{ID: "a", Alive: true}, {ID: "b", Alive: true}, {ID: "c", Alive: true}, {ID: "r", Alive: true, Slot: true}})
	w.feederWatch = &feederWatch{
		self:    self,
		durable: func() pg.LSN { return w.spooled[self] },
		pieces:  func() uint64 { return uint64(w.spooled[self] + w.spooled["unsynced"]) },
		ask: func(_ context.Context, id string) survey.Holder {
			return survey.Holder{Positions: survey.Positions{Spooled: w.spooled[id]}, Fed: id != "r" || w.rootFed}
		},
	}
	w.begin(feeder)
	return w
}

// advance lets the spools grow before each of some looks, and returns the first reason to leave.
func (w *watchedTree) advance(ctx context.Context, looks int, growth map[string]pg.LSN) error {
	for range looks {
		time.Sleep(lookEvery)
		for id, bytes := range growth {
			w.spooled[id] += bytes
		}
		if err := w.look(ctx, w.tree); err != nil {
			return err
		}
	}
	return nil
}

func TestWhenANodeLeavesItsFeeder(t *testing.T) {
	type growth = map[string]pg.LSN
	for name, c := range map[string]struct {
		self, feeder string
		growth       growth
		want         error
	}{
		"the primary is idle":          {"c", "a", nil, nil},
		"all keep up":                  {"c", "a", growth{"r": 9, "a": 9, "c": 9}, nil},
		"the node itself is slow":      {"c", "a", growth{"r": 9, "a": 9, "c": 1}, nil},
		"a huge record arrives":        {"c", "b", growth{"r": 9, "a": 9, "b": 9, "unsynced": 1}, nil},
		"the feeder is slow":           {"c", "a", growth{"r": 9, "a": 1, "c": 1}, errFeederBehind},
		"the feeder is stuck":          {"c", "a", growth{"r": 9}, errFeederBehind},
		"the stream is stuck":          {"c", "a", growth{"r": 9, "a": 9}, errFeederBehind},
		"its own feeder is back":       {"c", "b", nil, errOtherFeeder},
		"a later node has no slot now": {"a", "b", nil, errOtherFeeder},
	} {
		synctest.Test(t, func(t *testing.T) {
			if err := newWatchedTree(c.self, c.feeder).advance(t.Context(), 10, c.growth); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
		})
	}
}

func TestNodeReturnsToAFeederThatHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatchedTree("c", "a")
		if err := w.advance(t.Context(), 10, map[string]pg.LSN{"r": 9, "a": 9, "b": 9}); err == nil {
			t.Fatal("it stays with a stuck stream")
		}
		if w.accepts(t.Context(), w.tree, "a") || !w.accepts(t.Context(), w.tree, "b") {
			t.Fatal("it does not turn to the substitute")
		}
		w.spooled["c"] = w.spooled["b"]
		w.begin("b")
		if err := w.advance(t.Context(), 20, map[string]pg.LSN{"r": 9, "a": 1, "b": 9, "c": 9}); err != nil {
			t.Fatalf("while its feeder lags: %v", err)
		}
		w.spooled["a"] = w.spooled["r"]
		if err := w.advance(t.Context(), 1, map[string]pg.LSN{"r": 9, "a": 8, "b": 9, "c": 9}); !errors.Is(err, errOtherFeeder) {
			t.Fatalf("when its feeder is only a batch behind: %v", err)
		}
		if !w.accepts(t.Context(), w.tree, "a") {
			t.Error("it leaves the substitute, but does not accept its feeder")
		}
	})
}

// Node a believes that r has a slot. Node r does not, and may be following a.
func TestDifferentViewsMakeNoLastingCycle(t *testing.T) {
	w := newWatchedTree("a", "r")
	w.rootFed = true
	if w.look(t.Context(), w.tree) == nil || w.accepts(t.Context(), w.tree, "r") {
		t.Error("it follows a later node that is fed itself")
	}
}

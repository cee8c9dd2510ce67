package episode

import (
	"slices"
	"testing"
	"time"
)

// This file tests what a search says beside the members of its episodes, and how much it reads.

func TestLeftOut(t *testing.T) {
	const at = 2 * hour
	update, logout := does(Update, "prices", 30), does(Delete, "sessions", 1)
	for name, c := range map[string]struct {
		history func(w *world)
		want    []Activity
	}{
		"a whole job in the named table": {history: func(w *world) {
			w.named = "prices"
			w.every(second, at, at+10*second, update)
		}},
		"new work in another table": {history: func(w *world) {
			w.every(4*minute, at-10*minute, at+10*minute, logout)
			w.commit(at, does(Update, "prices", 500))
		}},
		"deletes that begin with it": {want: []Activity{logout.Activity}, history: func(w *world) {
			w.commit(at, does(Update, "prices", 500))
			w.every(second, at+second, at+9*second, logout)
		}},
	} {
		w := newWorld(0, 3*hour)
		w.every(10*second, 0, w.to, does(Insert, "visits", 1))
		c.history(w)
		found := w.search(t)
		if len(found) != 1 {
			t.Fatalf("%s: %d candidates", name, len(found))
		}
		if !slices.Equal(found[0].LeftOut, c.want) {
			t.Errorf("%s: left out are %v, want %v", name, found[0].LeftOut, c.want)
		}
	}
}

func TestRunInShortHistoryIsWhole(t *testing.T) {
	w := newWorld(0, 4*second)
	w.every(40*ms, 0, w.to, does(Update, "tickets", 1))
	w.every(ms, second, second+200*ms, does(Update, "tickets", 1))
	if runs := w.find(t).Runs; len(runs) != 1 || runs[0].Count != 300 {
		t.Errorf("the runs of 300 updates are %v", runs)
	}
}

func TestDayBeforeIsWithinBudget(t *testing.T) {
	w := newWorld(0, 2*day)
	w.sizes = map[string]int64{"plans": 12}
	w.every(ms, hour, hour+time.Duration(maxExaminedWrites)*ms, does(Update, "plans", 1))
	w.bad(day+hour, does(Update, "plans", 12))
	if c := w.choose(w.search(t)); !c.exact() || w.examined > maxExaminedWrites {
		t.Errorf("%d writes were examined; %s", w.examined, c)
	}
}

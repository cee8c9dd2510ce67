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
		var got []Activity
		for _, g := range found[0].LeftOut {
			got = append(got, g.Shape.Writes...)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: left out are %v, want %v", name, got, c.want)
		}
	}
}

// The list and the search from any member have the same job, and name the same work at its ends.
func TestEndsOfJob(t *testing.T) {
	const at, named = 2 * hour, "named"
	batches := func(w *world, e Effect, pause time.Duration, count int) {
		w.label = accident
		w.every(pause, at, at+time.Duration(count)*pause, e)
	}
	twoAndLast := func(gap, lastGap time.Duration) func(w *world) {
		return func(w *world) {
			w.every(7*second, ms, w.to, does(Delete, "orders", 1), does(Delete, "items", 3))
			w.label = named
			w.commit(at-3*second, does(Update, "customers", 115))
			w.label = accident
			w.commit(at, does(Delete, "orders", 100), does(Delete, "items", 300))
			w.commit(at+gap, does(Delete, "orders", 100), does(Delete, "items", 300))
			w.commit(at+gap+lastGap, does(Delete, "orders", 30), does(Delete, "items", 60))
		}
	}
	for name, history := range map[string]func(w *world){
		"two batches and a last one":      twoAndLast(3*second, 3*second),
		"two batches and a late last one": twoAndLast(2*second, 4*second),
		"two slow batches and a last one": twoAndLast(minute, minute),
		"a short last batch amid alike requests": func(w *world) {
			w.every(7*second, ms, w.to, does(Delete, "orders", 1))
			batches(w, does(Delete, "orders", 500), 20*second, 6)
			w.commit(at+120*second, does(Delete, "orders", 40))
		},
		"a last batch of one row amid other columns": func(w *world) {
			w.every(7*second, ms, w.to, does(Update, "orders", 1))
			w.column = "status"
			batches(w, does(Update, "orders", 500), 10*second, 3)
			w.commit(at+30*second, does(Update, "orders", 1))
		},
		"a last batch after a long pause": func(w *world) {
			w.every(7*second, ms, w.to, does(Delete, "orders", 1))
			batches(w, does(Delete, "orders", 500), second, 6)
			w.label = named
			w.commit(at+2*minute, does(Delete, "orders", 40))
		},
		"a library that is marked, emptied and deleted": func(w *world) {
			w.every(7*second, ms, w.to, does(Update, "assets", 1))
			w.commit(at-2*minute, does(Update, "assets", 500))
			w.commit(at-20*second, does(Update, "libraries", 1), does(Insert, "assets", 1))
			batches(w, does(Delete, "assets", 1), 10*ms, 200)
			w.label = named
			w.column = "deleted_at"
			w.commit(at-40*second, does(Update, "libraries", 1))
			w.commit(at-39*second, does(Update, "assets", 200))
			w.commit(at+2*second, does(Delete, "libraries", 1))
		},
	} {
		w := newWorld(0, 3*hour)
		w.every(10*second, 2*ms, w.to, does(Insert, "visits", 1))
		history(w)
		c := w.choose(w.search(t))
		if !c.exact() || len(c.chosen) != 1 {
			t.Errorf("%s: %s", name, c)
			continue
		}
		var want []uint32
		for n, commit := range w.commits {
			if commit.label == named {
				want = append(want, uint32(n))
			}
		}
		if got := xidsOf(CommitsOf(c.chosen[0].Adjoining)); !slices.Equal(got, want) {
			t.Errorf("%s: the list names %v, want %v", name, got, want)
		}
		bad := w.accident()
		for _, seed := range []uint32{bad[0], bad[1], bad[len(bad)-1]} {
			job, err := JobOf(t.Context(), w, w.neighbor(int(seed)))
			if err != nil {
				t.Fatal(err)
			}
			if got := xidsOf(CommitsOf(job.Adjoining)); !slices.Equal(xidsOf(job.Members), bad) || !slices.Equal(got, want) {
				t.Errorf("%s: from %d, the job has %d of %d members, and names %v, want %v", name, seed, len(job.Members), len(bad), got, want)
			}
		}
	}
}

func TestNamedTableSelectsOnlyItsWriters(t *testing.T) {
	w := newWorld(0, 3*hour)
	w.every(10*second, 2*ms, w.to, does(Insert, "visits", 1))
	const rounds = 120
	for n := range rounds {
		w.commit(2*hour+time.Duration(2*n)*ms, does(Update, "services", 1))
		w.commit(2*hour+time.Duration(2*n+1)*ms, does(Insert, "tiers", 1))
	}
	if whole := w.search(t); len(whole) != 1 || whole[0].Count != 2*rounds {
		t.Fatalf("without a table, there are %d episodes", len(whole))
	}
	w.named = "tiers"
	found := w.search(t)
	if len(found) != 1 {
		t.Fatalf("there are %d episodes", len(found))
	}
	if e := found[0]; e.Count != rounds || e.Modified != 0 || len(CommitsOf(e.Unwanted)) != rounds {
		t.Errorf("it has %d members with %v, and names %d others", e.Count, e.Counts, len(CommitsOf(e.Unwanted)))
	}
}

// Two alike transactions may be a mistake and its repair. A smaller one at a person's pace does not make them a job.
func TestPairIsNoJob(t *testing.T) {
	w := newWorld(0, 3*hour)
	w.every(10*second, ms, w.to, does(Insert, "visits", 1))
	w.label = accident
	w.commit(2*hour, does(Update, "orders", 500))
	w.commit(2*hour+20*second, does(Update, "orders", 500))
	w.commit(2*hour+32*second, does(Update, "orders", 30))
	if c := w.choose(w.search(t)); len(c.chosen) != 2 {
		t.Errorf("the list: %s", c)
	}
	for _, seed := range w.accident() {
		job, err := JobOf(t.Context(), w, w.neighbor(int(seed)))
		if err != nil {
			t.Fatal(err)
		}
		if job.Outcome != Alone {
			t.Errorf("from %d, the job has %d members", seed, len(job.Members))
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

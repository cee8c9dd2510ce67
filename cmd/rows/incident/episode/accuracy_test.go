package episode

import (
	"cmp"
	"flag"
	"maps"
	"math"
	"slices"
	"testing"

	"everpage/wal/pg"
)

var (
	firstSeed = flag.Uint64("first-seed", 0, "of TestDaysOfWork_Slow")
	runs      = flag.Uint64("runs", 26, "of TestDaysOfWork_Slow")
)

// TestDaysOfWork_Slow generates histories of two to eight days, each with an accident on its last day, and measures how often
// the user is led to exactly that.
func TestDaysOfWork_Slow(t *testing.T) {
	var unlisted, split, notFromRow, badUndo, total float64
	kinds := slices.Sorted(maps.Keys(accidentKinds))
	for seed := *firstSeed; seed < *firstSeed+*runs; seed++ {
		kind := kinds[seed%uint64(len(kinds))]
		w := newShop(seed)
		w.addAccident(kind)
		candidates := w.search(t)
		total += float64(len(candidates))
		c := w.choose(firstScreen(candidates))
		if !c.exact() {
			unlisted++
			t.Logf("seed %d, %s: %s; among all %d, exact: %t", seed, kind, c, len(candidates), w.choose(candidates).exact())
		} else if len(c.chosen) > 1 {
			split++
		}
		if len(candidates) == 1 && len(candidates[0].Members) > c.found {
			badUndo++
			t.Logf("seed %d, %s: the only candidate has good work", seed, kind)
		}
		bad := w.accident()
		offered := w.offeredFor(t, bad[w.IntN(len(bad))], candidates)
		if !slices.ContainsFunc(offered, func(xids []pg.TransactionID) bool { return slices.Equal(xids, bad) }) {
			notFromRow++
			t.Logf("seed %d, %s: one row leads to %d transactions, of %d", seed, kind, len(offered[0]), len(bad))
		}
	}
	all := float64(*runs)
	t.Logf("%.1f candidates a day; %.0f accidents are several whole ones", total/all, split)
	check := func(failure string, count, aim float64) {
		t.Logf("%s: %.0f of %.0f (%.1f %%)", failure, count, all, 100*count/all)
		if expected := aim * all; count > expected+2*math.Sqrt(expected) { // with room for the chance of a sample
			t.Errorf("that exceeds the aim of %.0f %%", 100*aim)
		}
	}
	check("not listed exactly", unlisted, 0.05)
	check("not selected exactly from one row", notFromRow, 0.05)
	check("the first screen's undo includes good work", badUndo, 0.01)
}

// firstScreen returns the five candidates that a terminal lists: the latest and the largest in turn.
func firstScreen(largest []*Episode) (listed []*Episode) {
	latest := slices.SortedFunc(slices.Values(largest), func(a, b *Episode) int { return cmp.Compare(b.End, a.End) })
	for rank := range largest {
		for _, e := range []*Episode{latest[rank], largest[rank]} {
			if len(listed) < 5 && !slices.Contains(listed, e) {
				listed = append(listed, e)
			}
		}
	}
	return listed
}

// offeredFor returns the selections that "changes --xid" prints: the transaction's job, with and without companions, or
// else the transaction alone. If it is counted, DDL is near, or the job recurs, its candidate is printed too, unless that
// is a run within the time of the job.
func (w *world) offeredFor(t *testing.T, xid pg.TransactionID, candidates []*Episode) (selections [][]pg.TransactionID) {
	seed := w.neighbor(int(xid))
	job, err := JobOf(t.Context(), w, seed)
	if err != nil {
		t.Fatal(err)
	}
	selections = [][]pg.TransactionID{{xid}}
	if job.Outcome == Found {
		selections = [][]pg.TransactionID{xidsOf(job.Members), xidsOf(job.WithCompanions())}
	}
	for _, e := range candidates {
		xids := xidsOf(e.Members)
		searched := !isSmall(seed) || !e.Job || job.Recurs || job.Outcome == Endless
		if slices.Contains(xids, xid) && len(xids) > 1 && searched && !job.Covers(e) {
			selections = append(selections, xids)
		}
	}
	return selections
}

func xidsOf(list []*Transaction) (xids []pg.TransactionID) {
	for _, t := range list {
		xids = append(xids, t.XID)
	}
	return xids
}

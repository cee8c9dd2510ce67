// Package clocks limits the harm that a wrong clock can do. It finds the places in a history that a time can mean after
// the primary's clock has jumped, and it measures the age of history without relying on any wall clock.
//
// Wrong clocks make things last longer. A day or month gets its kept point only when both the commit times and the node's
// clock have passed its end, which after a jump can take a day more, and the horizon waits meanwhile. WAL that a retention
// keeps by its age expires late while the object store's clock is ahead.
package clocks

import (
	"cmp"
	"context"
	"slices"
	"time"

	"everpage/chunk"
	"everpage/wal/pg"
)

// Skew is how far the clocks of two machines may differ before one of them counts as wrong.
const Skew = time.Minute

// InFuture reports whether a time is ahead of this node's clock by more than Skew.
func InFuture(t pg.Timestamp) bool { return time.Until(t.Time()) > Skew }

// Place is the stretch of a history between two consecutive commits or aborts.
type Place struct {
	Before *chunk.Commit // nil at the start of the history
	After  *chunk.Commit // nil at its end
}

// History is the retained history of a lineage, divided where the primary's clock was set back.
type History struct {
	Runs []chunk.ClockRun

	store   *chunk.Store
	lineage uint32
}

// HistoryOf returns the present state of a lineage's history.
func HistoryOf(ctx context.Context, store *chunk.Store, lineage uint32) (*History, error) {
	runs, err := store.ClockRuns(ctx, lineage)
	if err != nil {
		return nil, err
	}
	return &History{Runs: runs, store: store, lineage: lineage}, nil
}

// Passing returns the place that precedes the first commit of a run that is later than t. ok is false if there is none.
func (h *History) Passing(run chunk.ClockRun, t pg.Timestamp) (p Place, ok bool, err error) {
	after, ok, err := h.store.FirstCommitInRun(h.lineage, run, t)
	if err != nil || !ok {
		return p, false, err
	}
	before, _, err := h.store.Neighbours(h.lineage, after.Start)
	return Place{Before: before, After: &after}, err == nil, err
}

// FirstAfter returns the first retained commit that is later than t. Unlike Store.FirstCommitAfter, it is not misled by
// commits that have expired.
func (h *History) FirstAfter(t pg.Timestamp) (c chunk.Commit, ok bool, err error) {
	for _, run := range h.Runs {
		c, ok, err = h.store.FirstCommitInRun(h.lineage, run, t)
		if err != nil || ok {
			break
		}
	}
	return c, ok, err
}

// CommitAfter returns the commit that follows the last place that a time can mean, or the oldest retained one. ok is
// false at the end of the history. It is for callers that cannot refuse an ambiguous time, and lose nothing by a guess.
func CommitAfter(ctx context.Context, store *chunk.Store, lineage uint32, t pg.Timestamp) (c chunk.Commit, ok bool, err error) {
	h, err := HistoryOf(ctx, store, lineage)
	if err != nil {
		return c, false, err
	}
	places, err := h.Places(t, t)
	if err != nil {
		return c, false, err
	}
	if len(places) == 0 {
		return h.FirstAfter(t)
	}
	if after := places[len(places)-1].After; after != nil {
		return *after, true, nil
	}
	return c, false, nil
}

// Places returns the places that a time can mean, in WAL order. None means that the time precedes the retained history,
// and several that it is ambiguous. began is the time of the base backup.
//
// Each run passes the time at most once. It either shows the time, or leaps over it (see Leap). With commits at 10:00,
// next year, 10:05 and 10:30, there are these cases:
//
//   - 09:00 is passed only once, as any time is if the clock has never been set back.
//   - 10:20 is leapt over by the first run, and shown by the second. It means the latter place.
//   - 10:02 is only leapt over. It was either before or after the misdated commit, so both places are returned.
//
// A clock that is set back also shows some times twice. All places that show a time are returned.
func (h *History) Places(t, began pg.Timestamp) ([]Place, error) {
	if len(h.Runs) == 0 && t >= began {
		return []Place{{}}, nil
	}
	var shown, leapt []Place
	expired := false
	for i, run := range h.Runs {
		p, ok, err := h.Passing(run, t)
		switch {
		case err != nil:
			return nil, err
		case !ok && i == len(h.Runs)-1:
			shown = append(shown, Place{Before: &run.Last})
			continue
		case !ok, i > 0 && *p.After == run.First:
			continue
		case p.After.End <= h.store.Oldest(h.lineage), p.Before == nil && t < began:
			expired = true
			continue
		}
		if setback, isLeap := h.Leap(i, p, began); isLeap {
			leapt = append(leapt, p, setback)
		} else if i < len(h.Runs)-1 && InFuture(p.After.Time) && !InFuture(t) { // one of several steps into the future
			leapt = append(leapt, p, h.setback(i))
		} else {
			shown = append(shown, p)
		}
	}
	if len(shown) > 0 || expired {
		return shown, nil
	}
	slices.SortFunc(leapt, func(a, b Place) int { return cmp.Compare(a.After.End, b.After.End) })
	return slices.CompactFunc(leapt, func(a, b Place) bool { return a.After.End == b.After.End }), nil
}

// setback returns the place between a run and the next.
func (h *History) setback(run int) Place {
	return Place{Before: &h.Runs[run].Last, After: &h.Runs[run+1].First}
}

// Leap reports whether the clock jumped forward at a place within a run, and returns the setback that shows it.
//
// By itself, a jump forward looks like an idle primary. It is recognized as the counterpart of a setback: either the
// clock later returns into the gap, or it had been there before. The gap must also be as wide as the setback.
func (h *History) Leap(run int, p Place, began pg.Timestamp) (setback Place, ok bool) {
	const tolerance = pg.Timestamp(chunk.ClockTolerance / time.Microsecond)
	from, to := began, p.After.Time
	if p.Before != nil {
		from = p.Before.Time
	}
	for i := range len(h.Runs) - 1 {
		setback = h.setback(i)
		right := setback.After.Time // the setback is the correction
		if i < run {
			right = setback.Before.Time // the leap is
		}
		inGap := from-tolerance <= right && right <= to+tolerance
		width := setback.Before.Time - setback.After.Time
		if inGap && to-from >= max(tolerance, width-tolerance) {
			return setback, true
		}
	}
	return Place{}, false
}

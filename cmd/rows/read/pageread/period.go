package pageread

import (
	"context"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// Period is a part of a table's timeline: the positions at which it has one definition.
type Period struct {
	mvcc.Range
	// Began and Ended are the commits that changed the definition. They are zero at the ends of the timeline, and where
	// no commit made the change, as when a database is dropped.
	Began, Ended mvcc.Commit
}

// Timeline divides a span of a lineage into periods. D is as much of a table's definition as the caller depends on.
type Timeline[D any] struct {
	Lineage Lineage
	Define  func(ctx context.Context, at pg.LSN) (D, error)
	Equal   func(a, b D) bool

	Periods     []Period
	Definitions []D // at the start of each period
}

// Begin starts the first period.
func (t *Timeline[D]) Begin(ctx context.Context, at pg.LSN) error {
	d, err := t.Define(ctx, at)
	if err != nil {
		return err
	}
	t.Periods = []Period{{Range: mvcc.Range{After: at, Until: at}}}
	t.Definitions = []D{d}
	return nil
}

// Extend continues the timeline up to an LSN, unless it is there already. It finds the changes by bisection, and so may
// miss one that has been taken back by then.
func (t *Timeline[D]) Extend(ctx context.Context, to pg.LSN) error {
	if to <= t.last().Until {
		return nil
	}
	goal, err := t.Define(ctx, to)
	if err != nil {
		return err
	}
	for !t.Equal(t.Definitions[len(t.Definitions)-1], goal) {
		if err := t.findChange(ctx, to, goal); err != nil {
			return err
		}
	}
	t.last().Until = to
	return nil
}

// findChange starts the next period, given another definition at a later LSN.
func (t *Timeline[D]) findChange(ctx context.Context, at pg.LSN, next D) error {
	current := t.last()
	for at-current.Until > 1 {
		middle := current.Until + (at-current.Until)/2
		d, err := t.Define(ctx, middle)
		if err != nil {
			return err
		}
		if t.Equal(t.Definitions[len(t.Definitions)-1], d) {
			current.Until = middle
		} else {
			at, next = middle, d
		}
	}
	commit, committed, err := t.Lineage.EndedAt(ctx, at)
	if err != nil {
		return err
	}
	if committed {
		t.change(mvcc.Commit(commit), next)
		return nil
	}
	t.Periods = append(t.Periods, Period{Range: mvcc.Range{After: at, Until: at}})
	t.Definitions = append(t.Definitions, next)
	return nil
}

// change starts a period at a commit.
func (t *Timeline[D]) change(commit mvcc.Commit, next D) {
	current := t.last()
	current.Ended = commit
	current.Until = max(commit.Start, current.After)
	t.Periods = append(t.Periods, Period{Range: mvcc.Range{After: commit.End, Until: commit.End}, Began: commit})
	t.Definitions = append(t.Definitions, next)
}

func (t *Timeline[D]) last() *Period { return &t.Periods[len(t.Periods)-1] }

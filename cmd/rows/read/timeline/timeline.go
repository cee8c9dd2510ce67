package timeline

import (
	"context"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file divides a span into periods. The timeline grows forward: the last period always ends at the latest position
// up to which its definition is known to hold. If the definition at the next position of interest differs, bisection
// finds each change in between.

// Period is a part of a table's timeline: the positions at which it has one definition. It includes both After and
// Until.
type Period struct {
	mvcc.Range
	// Began and Ended are the commits that changed the definition. They are zero at the ends of the timeline, and where
	// no commit made the change, as when a database is dropped.
	Began, Ended mvcc.Commit
}

// Timeline divides a span of a lineage into periods. D is as much of a table's definition as the caller depends on.
type Timeline[D any] struct {
	Lineage pageread.Lineage
	Define  func(ctx context.Context, at pg.LSN) (D, error)
	Equal   func(a, b D) bool

	Periods     []Period
	Definitions []D // at the start of each period
}

// Read sets the periods from the first to the last of some ascending probes. The definition is read at each probe, and on
// both sides of each of some commits, which are in order and within that span. A change that is taken back between two
// of those positions may be missed.
func (t *Timeline[D]) Read(ctx context.Context, probes []pg.LSN, commits []mvcc.Commit) error {
	first, err := t.Define(ctx, probes[0])
	if err != nil {
		return err
	}
	t.Periods = []Period{{Range: mvcc.Range{After: probes[0], Until: probes[0]}}}
	t.Definitions = []D{first}
	for _, probe := range probes {
		for ; len(commits) > 0 && commits[0].End <= probe; commits = commits[1:] {
			if err := t.pass(ctx, commits[0]); err != nil {
				return err
			}
		}
		if err := t.extend(ctx, probe); err != nil {
			return err
		}
	}
	return nil
}

// pass continues the timeline through a commit that may have changed the definition.
func (t *Timeline[D]) pass(ctx context.Context, commit mvcc.Commit) error {
	if err := t.extend(ctx, commit.Start); err != nil {
		return err
	}
	next, err := t.Define(ctx, commit.End)
	if err != nil {
		return err
	}
	if !t.Equal(t.Definitions[len(t.Definitions)-1], next) {
		t.change(commit, next)
	}
	t.last().Until = commit.End
	return nil
}

// extend continues the timeline up to an LSN, unless it is there already.
func (t *Timeline[D]) extend(ctx context.Context, to pg.LSN) error {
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

// findChange bisects for the start of the next period, given another definition at a later LSN.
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
	// The definition changes exactly at this LSN, which is normally the end of a commit record.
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

package bisect

import (
	"context"
	"fmt"

	"everpage/wal/pg"
)

// This file has the binary search. It reaches the database only through the functions of a History.

// Commit is a transaction that committed.
type Commit struct {
	XID  pg.TransactionID
	End  pg.LSN // the end of its commit record, from which its changes are visible
	Time pg.Timestamp
}

// Answer is what the query says right before and right after a commit.
type Answer struct {
	Commit
	Before, After string
}

// History is what is searched.
type History struct {
	// Ask runs the query as of an LSN.
	Ask func(ctx context.Context, at pg.LSN) (string, error)
	// Around returns the last commit that ends at or before an LSN, and the first one after it. Either may be nil.
	Around func(ctx context.Context, at pg.LSN) (before, after *Commit, err error)
	// Step, if it is not nil, reports progress: the LSN of a question, and the bytes of WAL that remain to be searched.
	Step func(at pg.LSN, left pg.LSN)
}

// Same is the error for a query that has the same answer at both ends. It may have changed and changed back in between.
type Same struct{ Answer string }

func (e *Same) Error() string {
	return "the result is the same at both ends; if it changed and changed back, specify a target in between"
}

// Find halves the WAL between two LSNs until one commit is left at which the answer changed. There may be others.
func Find(ctx context.Context, h History, from, to pg.LSN) (*Answer, error) {
	before, err := h.Ask(ctx, from)
	if err != nil {
		return nil, err
	}
	after, err := h.Ask(ctx, to)
	if err != nil {
		return nil, err
	}
	if before == after {
		return nil, &Same{before}
	}
	// Invariant: the answer at from is before, the answer at to is after, and they differ.
	for {
		middle, err := between(ctx, h, from, to)
		if err != nil {
			return nil, err
		}
		if middle == nil {
			break
		}
		answer, err := h.Ask(ctx, middle.End)
		if err != nil {
			return nil, err
		}
		if answer == before {
			from = middle.End
		} else {
			to, after = middle.End, answer
		}
		if h.Step != nil {
			h.Step(middle.End, to-from)
		}
	}
	last, _, err := h.Around(ctx, to)
	if err != nil {
		return nil, err
	}
	if last == nil || last.End <= from {
		return nil, fmt.Errorf("the result changed between %s and %s, but no transaction committed there; check whether the query depends on the current time", from, to)
	}
	return &Answer{*last, before, after}, nil
}

// between returns a commit near the middle of (from, to], or nil if that range has fewer than two. It never returns the
// last commit of the range, whose answer is known to be the one at to.
func between(ctx context.Context, h History, from, to pg.LSN) (*Commit, error) {
	last, _, err := h.Around(ctx, to)
	if err != nil || last == nil || last.End <= from {
		return nil, err
	}
	before, after, err := h.Around(ctx, from+(last.End-from)/2)
	switch {
	case err != nil:
		return nil, err
	case before != nil && before.End > from && before.End < last.End:
		return before, nil
	case after != nil && after.End > from && after.End < last.End:
		return after, nil
	}
	return nil, nil
}

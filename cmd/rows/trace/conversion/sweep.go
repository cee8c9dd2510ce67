package conversion

import (
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file checks sweeps: transactions that updated more than half of a table's rows. Without BEGIN, these statements are
// two transactions, in either order, and the comparison across the DDL finds nothing:
//
//	UPDATE item SET price = price * 100;
//	ALTER TABLE item ALTER price TYPE bigint;
//
// So a sweep that changes a column counts as part of any migration of that column, even if it changes only one value, which
// batches.go would take for the application's work. The life of a column is its definition in each period between two
// commits with DDL, and the final column has the type in which values are compared.

// checkSweeps returns the doubts that sweeps cast on a column which a migration has touched.
//
// Each comparison needs two clones, so the last one that is allowed spans all remaining sweeps.
func (r *Reader) checkSweeps(ctx context.Context, life []column, final column, selected selectedUpdates) (doubts []Doubt, _ error) {
	u, err := r.updatesDuring(ctx, life, selected)
	if err != nil {
		return nil, err
	}
	for i, first := range u.sweeps[:min(len(u.sweeps), maxComparisons)] {
		span := run{first, first}
		if i == maxComparisons-1 {
			span.last = last(u.sweeps)
		}
		found, err := r.compareAcrossRun(ctx, life, final, span)
		if err != nil {
			return nil, err
		}
		switch {
		case found.anyDiffers():
			doubts = append(doubts, doubtAllValues(span.last, final, reasonSweep)...)
		case found.confirmsOnlyZero():
			doubts = append(doubts, doubtUnconfirmedValues(span.last, final, found)...)
		}
	}
	return doubts, nil
}

// columnAt returns the definition at an LSN within a column's life.
func columnAt(life []column, lsn pg.LSN) column {
	return life[slices.IndexFunc(life, func(c column) bool { return lsn <= c.Until })]
}

// isSweep compares the number of rows that a transaction updated with the size of the table before it. Without a note, it
// first counts the rows that are visible before the commit, and have given way to a new version after it.
func (r *Reader) isSweep(ctx context.Context, life []column, u updater) (bool, error) {
	p := columnAt(life, u.Start).period
	if !u.hasNote() { // it wrote under 100 rows, so it can only have swept a small table
		after, err := pageread.Open(ctx, r.history.Pages, r.history.Until.Branch, u.End)
		if err != nil {
			return false, err
		}
		_, err = r.countRows(ctx, p, u.Start, smallTable, func(tid heap.TID, t heap.Tuple) error {
			stays, err := after.Visible(ctx, t)
			if !stays && pageread.HasSuccessor(tid, t) {
				u.rows++
			}
			return err
		})
		if err != nil {
			return false, err
		}
	}
	size, err := r.countRowsUpTo(ctx, p, u.Start, 2*u.rows)
	return size < 2*u.rows, err
}

// countRowsUpTo counts the rows of a table at a position of a period, up to a limit.
func (r *Reader) countRowsUpTo(ctx context.Context, p *period, lsn pg.LSN, limit int64) (int64, error) {
	return r.countRows(ctx, p, lsn, limit, func(heap.TID, heap.Tuple) error { return nil })
}

var errEnough = errors.New("enough rows were read")

// countRows is countRowsUpTo, and calls visit for each row that it counts.
func (r *Reader) countRows(ctx context.Context, p *period, lsn pg.LSN, limit int64, visit pageread.TupleFunc) (count int64, _ error) {
	files, err := r.filesAt(ctx, p, lsn)
	if err != nil {
		return 0, err
	}
	moment, err := pageread.Open(ctx, r.history.Pages, r.history.Until.Branch, lsn)
	if err != nil {
		return 0, err
	}
	for file := range files {
		err := moment.EachVisible(ctx, file, func(tid heap.TID, t heap.Tuple) error {
			if count == limit {
				return errEnough
			}
			count++
			return visit(tid, t)
		})
		if errors.Is(err, errEnough) {
			break
		}
		if err != nil {
			return 0, err
		}
	}
	return count, nil
}

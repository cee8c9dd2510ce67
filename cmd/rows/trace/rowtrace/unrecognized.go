package rowtrace

import (
	"cmp"
	"context"
	"math"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/wal/pg"
)

// This file keeps a row from being restored twice. An undo may restore a row in a form that no trace recognizes:
// converted to another type, in another partition, or with other bytes for the same text. That it left a row out
// therefore needs evidence too: the traces must account for all rows that it inserted.
//
// Suppose that 10 rows were deleted, and an undo inserted 8. If 8 traces find their rows, the other 2 are absent. If only
// 7 do, any of the other 3 may be back.

// account compares the number of rows that one undo inserted into the current partition tree with those that traces
// explain.
type account struct {
	inserted  *int64 // nil unless the undo may have restored a row that has not been found
	explained map[fileTuple]struct{}
}

type fileTuple struct {
	file pg.Oid
	pageread.TupleID
}

func (t *Tracer) accountOf(undo *undomark.Mark) *account {
	if t.accounts[undo] == nil {
		t.accounts[undo] = &account{explained: map[fileTuple]struct{}{}}
	}
	return t.accounts[undo]
}

// countAsInsertedBy records that an undo inserted a version, or moved it to another partition. undo may be nil.
func (v version) countAsInsertedBy(undo *undomark.Mark) {
	if undo != nil && v.tracer.continuesSelected() {
		id := fileTuple{v.relation.File.Rel, pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}}
		v.tracer.accountOf(undo).explained[id] = struct{}{}
	}
}

// UndoInsertsExplained follows the last call of Lives for a partition tree. It reports whether the rows with the fate
// RowNotRestored are known to be absent.
func (t *Tracer) UndoInsertsExplained() bool {
	for _, a := range t.accounts {
		if a.inserted != nil && *a.inserted > int64(len(a.explained)) {
			return false
		}
	}
	return true
}

// doubtAbsence takes the finished trace of a row that the selected transactions deleted. If the row has not been found,
// although an undo of its deletion inserted rows, it becomes RowNotRestored, and UndoInsertsExplained decides later.
//
// A wider undo, which also names other transactions, inserts rows that have no trace, and may restore this one under an
// earlier key. The row then also gets a doubtful event. Without a key, that holds even if the undo inserted nothing: it
// may have kept an equal row that one of those transactions inserted.
func (t *Tracer) doubtAbsence(ctx context.Context, r *Trace) error {
	if r.Fate != RowDeleted {
		return nil
	}
	for _, undo := range r.undosOfDeletion() {
		// An undo that is not Standing has been undone as a whole.
		if !undo.Standing {
			continue
		}
		a := t.accountOf(undo)
		if a.inserted == nil {
			n, err := t.countInserted(ctx, undo, r.last.table.Top())
			if err != nil {
				return err
			}
			a.inserted = &n
		}
		keyless := len(r.last.table.Key) == 0
		mayHaveKeptEqual := t.namesUnselected[undo] && keyless
		if *a.inserted == 0 && !mayHaveKeptEqual {
			continue
		}
		r.Fate = RowNotRestored
		if t.namesUnselected[undo] || (keyless && rowlife.MayHaveSplit(r.Events, undo)) {
			r.Events = append(r.Events, rowlife.Event{Kind: rowlife.Update, XID: undo.XID, At: undo.Start, IdentityUnknown: true})
		}
	}
	return nil
}

// countInserted returns an upper bound of the rows that an undo inserted into a partition tree or its successor.
func (t *Tracer) countInserted(ctx context.Context, undo *undomark.Mark, top *rowchange.Table) (n int64, _ error) {
	c, err := t.catalog(ctx, top.DatabaseOID, undo.End)
	if err != nil {
		return 0, err
	}
	root := cmp.Or(c.Relations[top.OID], namesake(c, top))
	for _, r := range c.Relations {
		if c.Root(r) != root {
			continue
		}
		// Inserted is nil if the undo's counts are unknown. The history has none for a table such as an unlogged one.
		if undo.Inserted == nil || pageread.WhyUnreadable(r) != "" {
			return math.MaxInt64, nil
		}
		n += undo.Inserted[r.File]
	}
	return n, nil
}

// distinguishes reports whether rows that differ are also told apart when they are looked up in a later epoch. Without a
// key, that takes all columns that the table still has.
func (e *epoch) distinguishes(later *epoch) bool {
	if e.sharesKey(later) {
		return true
	}
	// Added and Dropped refer to the selected transactions. The lookup ignores a Dropped column even if it exists
	// again. An attribute is nil if its epoch lacks the column.
	for i, c := range e.table.Columns {
		if later.attributes[i] == nil || c.Added || c.Generated {
			continue
		}
		if c.Dropped || !e.comparable(later, i) {
			return false
		}
		if e.relation.Oid == e.table.OID && e.attributes[i].Number != c.Number { // it has been replaced
			return false
		}
	}
	return true
}

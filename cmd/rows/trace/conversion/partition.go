package conversion

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file checks the partitions that had DDL of their own. DDL on a column normally applies to a whole tree, and is checked
// at its root. But a partition can be detached, converted and attached again, or be replaced by a converted copy, and the
// root's columns show nothing of it. Such a partition is checked as a Table of its own, whose doubts apply to the whole
// tree. While it is attached, its columns have the names of the root's, but perhaps other numbers.

// openPartitions sets t.partitionsWithOwnDDL.
func (t *Table) openPartitions(ctx context.Context) error {
	r := t.reader
	members := map[pg.Oid]TableID{} // that may have held old rows
	for _, lsn := range []pg.LSN{r.history.From, max(r.history.From, r.history.Newest)} {
		s, err := r.snapshot(ctx, t.positionAt(lsn))
		if err != nil {
			return err
		}
		for oid, relation := range s.Relations {
			if relation.Kind == pageread.OrdinaryTable && relation.Parent != 0 && s.Under(relation.Parent, map[pg.Oid]bool{t.id.OID: true}) {
				members[oid] = TableID{t.id.Database, oid, relation.Schema, relation.Name}
			}
		}
	}
	for _, oid := range slices.Sorted(maps.Keys(members)) {
		p := &Table{reader: r, id: members[oid], root: t}
		if err := p.readTimeline(ctx); err != nil {
			return err
		}
		if !p.hasOwnDDL() {
			continue
		}
		if err := p.readPeriods(ctx); err != nil {
			return err
		}
		t.partitionsWithOwnDDL = append(t.partitionsWithOwnDDL, p)
	}
	return nil
}

// hasOwnDDL reports whether a commit altered or replaced a partition, and did not do the same to its root.
func (t *Table) hasOwnDDL() bool {
	for i, v := range t.versions.Definitions[1:] {
		alone := !t.root.alteredBy(t.versions.Periods[i+1].Began)
		swapped := v.table != t.id.OID && last(t.root.versions.Definitions).table == t.root.id.OID
		if v.tableExists() && (alone || swapped) {
			return true
		}
	}
	return false
}

// alteredBy reports whether a commit touched the table's columns.
func (t *Table) alteredBy(commit mvcc.Commit) bool {
	return slices.ContainsFunc(t.versions.Periods[1:], func(p timeline.Period) bool { return p.Began.End == commit.End })
}

// counterpart returns the number that a column of the root has in a partition, or noColumn. It goes by the first time at
// which the partition was attached and the root had the column.
func (t *Table) counterpart(life []column) int {
	for _, p := range t.originalPeriods {
		for _, c := range life {
			if p.After <= c.Until && c.After <= p.Until && slices.Contains(p.table.Ancestors, c.table.Oid) {
				return p.columnNumber(c.Name)
			}
		}
	}
	return noColumn
}

// finalCounterpart returns the number that today's column of the root has in a partition or its successor. It is noColumn
// if the root was replaced, or the partition is no longer attached.
func (t *Table) finalCounterpart(final column) int {
	if !t.existsToday() || t.root.OriginalDropped() || !slices.Contains(last(t.currentPeriods).table.Ancestors, final.table.Oid) {
		return noColumn
	}
	return last(t.currentPeriods).columnNumber(final.Name)
}

// checkPartitions returns the partitions' doubts about an old column of the root.
func (t *Table) checkPartitions(ctx context.Context, life []column, final column) (doubts []Doubt, _ error) {
	for _, p := range t.partitionsWithOwnDDL {
		old, today := p.counterpart(life), p.finalCounterpart(final)
		archived := !p.OriginalDropped() && today == noColumn // it stays detached, so no row returns to it
		if old == noColumn || archived {
			continue
		}
		if !p.OriginalDropped() && old != today && last(p.currentPeriods).table.Has(old) { // its columns have exchanged their names
			return doubtAllValues(last(p.currentPeriods).Began, final, reasonPartitionDiverged), nil
		}
		found, err := p.checkRoute(ctx, old, today)
		if err != nil {
			return nil, err
		}
		doubts = append(doubts, found...)
	}
	return doubts, nil
}

// checkInitialOfPartitions doubts the initial value of the root's column unless the partitions have the same.
func (t *Table) checkInitialOfPartitions(ctx context.Context, final column, initial Initial) ([]Doubt, error) {
	for _, p := range t.partitionsWithOwnDDL {
		number := p.finalCounterpart(final)
		// Only a column that was added to the original partition, which is still attached, has an initial value to
		// compare.
		if number == noColumn || p.OriginalDropped() || p.currentPeriods[0].table.Has(number) {
			continue
		}
		own, doubts, err := p.Initial(ctx, number)
		if err != nil || len(doubts) > 0 {
			return doubts, err
		}
		if !own.equal(initial) {
			return doubtAllValues(last(p.currentPeriods).Began, final, reasonPartitionDiverged), nil
		}
	}
	return nil, nil
}

package conversion

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"everpage/pageapi/mvcc"
)

// This file checks the route of an old value to today's column: through each change of type, and into each successor.
//
// A route is the life of the old column, followed by those of its successors.

// Doubts checks the values of a column of the original table. today is the number of the column that continues it, or 0 if
// the caller restores the column as it was when it was dropped. A column that is generated in the end needs no check,
// because no old value is written to it.
//
// A value that one of doubts concerns must not be written. One that unconfirmed concerns may be, with a warning.
func (t *Table) Doubts(ctx context.Context, old, today int) (doubts, unconfirmed []Doubt, _ error) {
	all, err := t.checkRoute(ctx, old, today)
	if err != nil {
		return nil, nil, err
	}
	doubts, unconfirmed = separate(all)
	return doubts, unconfirmed, nil
}

// checkRoute is Doubts with both kinds in one list.
func (t *Table) checkRoute(ctx context.Context, old, today int) ([]Doubt, error) {
	route := t.route(old, today)
	if len(route) == 0 || last(last(route)).Generated {
		return nil, nil
	}
	final := last(last(route))
	doubts, err := t.checkTypeShapes(ctx, slices.Concat(route...))
	if err != nil {
		return nil, err
	}
	for i, life := range route {
		var replacedBy *mvcc.Commit
		if i > 0 {
			dropped := last(route[i-1])
			found, err := t.checkReplacement(ctx, dropped, life[0], final)
			if err != nil {
				return nil, err
			}
			doubts = append(doubts, found...)
			if singledOut(dropped, life[0]) && !t.reader.isCanceledByUndo(dropped.Ended) {
				replacedBy = &life[0].Began
			}
		}
		// An application rebuilds a lost table by running all its migrations again, without rows. If those end with the
		// old type, they need no witness. But once the successor has that type, any further migration may be a new one.
		replayed := 0
		if i > 0 && final.sameType(last(route[0])) {
			replayed = max(0, slices.IndexFunc(life, final.sameType))
		}
		found, alteredBy, err := t.checkAlterations(ctx, life, final, replayed)
		if err != nil {
			return nil, err
		}
		doubts = append(doubts, found...)
		if ddl := cmp.Or(alteredBy, replacedBy); ddl != nil {
			if found, err = t.reader.checkUpdates(ctx, life, final, *ddl); err != nil {
				return nil, err
			}
			doubts = append(doubts, found...)
		}
	}
	found, err := t.checkPartitions(ctx, route[0], final)
	return append(doubts, found...), err
}

// checkUpdates checks whether updates have converted a column that the commit ddl has altered or replaced.
func (r *Reader) checkUpdates(ctx context.Context, life []column, final column, ddl mvcc.Commit) ([]Doubt, error) {
	u, err := r.updatesDuring(ctx, life, ignoreSelected)
	if err != nil || !u.mayExist {
		return nil, err
	}
	sweeps, err := r.checkSweeps(ctx, life, final, ignoreSelected)
	if err != nil {
		return nil, err
	}
	batches, err := r.checkBatches(ctx, life, final)
	if err != nil {
		return nil, err
	}
	doubts := slices.Concat(sweeps, batches)
	if len(doubts) == 0 {
		r.tellUser(noteUpdatesNotRepeated, ddl, final)
	}
	return doubts, nil
}

// route returns the lives of an old column and of its successors, none of them empty. A successor takes over once the
// column before it is gone and it has its name.
func (t *Table) route(old, today int) [][]column {
	life, successor := lifeOf(t.originalPeriods, old), lifeOf(t.currentPeriods, today)
	if len(life) == 0 {
		return nil
	}
	route := [][]column{life}
	if len(successor) == 0 || last(successor).period == last(life).period {
		return route
	}
	var lives [][]column
	for _, periods := range t.droppedSuccessors {
		lives = append(lives, lifeOf(periods, last(periods).columnNumber(last(successor).Name)))
	}
	for _, next := range append(lives, successor) {
		dropped := last(last(route))
		start := slices.IndexFunc(next, func(c column) bool {
			return c.After > dropped.Until && (c.Name == last(next).Name || c.Name == dropped.Name)
		})
		if start >= 0 {
			route = append(route, next[start:])
		}
	}
	return route
}

// checkAlterations checks each ALTER COLUMN TYPE in a column's life, and each rename whose transaction updated rows, as from
// price to cents. If the transaction wrote no rows, PostgreSQL kept the stored values, as for a longer varchar.
//
// exempt is the number of steps at the start of the life that need no witness.
// by is the last commit that gave the column a type or a name at all, or detached or attached its table, or else nil.
func (t *Table) checkAlterations(ctx context.Context, life []column, final column, exempt int) (doubts []Doubt, by *mvcc.Commit, _ error) {
	r := t.reader
	for i, after := range life[1:] {
		before := life[i]
		moved := before.table.Root != after.table.Root
		checkedByRoot := t.isPartition() && !moved && after.table.Root == t.root.id.OID && t.root.alteredBy(after.Began)
		alreadyUndone := r.isCanceledByUndo(after.Began) && !r.isBeingUndone(after.Began)
		if checkedByRoot || alreadyUndone {
			continue
		}
		m, err := r.migrationBetween(ctx, before.period, after.period)
		if err != nil {
			return nil, nil, err
		}
		retyped, renamed := m.retyped(after.Name), before.Name != after.Name
		if retyped || renamed || moved {
			by = &m.commit
		}
		mayConvert := (retyped && r.mayHaveWrittenRows(m)) || (renamed && r.mayHaveRunUpdate(m))
		if !mayConvert || r.isBeingUndone(m.commit) {
			continue
		}
		found, err := r.compareWitnesses(ctx, question{migration: m, expectedColumn: &before, column: after, final: final})
		if err != nil {
			return nil, nil, err
		}
		needsWitness := i >= exempt
		rewritten := retyped && m.mayHaveRewrittenTable()
		switch {
		case found.anyDiffers():
			doubts = append(doubts, doubtAllValues(m.commit, final, reasonNotACast)...)
		case needsWitness && rewritten:
			categorical, err := r.categorical(ctx, before, after, found)
			if err != nil {
				return nil, nil, err
			}
			doubts = append(doubts, r.judgeRewrite(m, final, found, categorical)...)
		case needsWitness && r.mayHaveRunUpdate(m) && found.confirmedValues == 1:
			doubts = append(doubts, doubtUnconfirmedValues(m.commit, final, found)...)
		}
	}
	return doubts, by, nil
}

// judgeRewrite decides on a rewrite that no witness refutes. It may still have had a USING clause.
//
//   - Different values that all stayed the same confirm the cast, unless no cast needed the rewrite. The doubt about
//     other values is then mild.
//   - In a categorical column they confirm only themselves. So does a single value: zeros agree with any change of unit.
//   - They do not even do that if the transaction also updated rows, because it may have stored the values itself.
func (r *Reader) judgeRewrite(m *migration, final column, found finding, categorical bool) []Doubt {
	// Unless some column is new or has another type, only a USING clause explains the rewrite.
	if found.confirmsSeveralValues() && m.addsOrRetypesAnyColumn() && !categorical {
		return warnOfUnconfirmedValues(m.commit, final, found)
	}
	if r.mayHaveRunUpdate(m) || (found.confirmsSeveralValues() && !categorical) {
		found.confirmedTexts = nil
	}
	return doubtUnconfirmedValues(m.commit, final, found)
}

// checkReplacement checks that values which were copied to a successor stayed the same.
//
//   - A successor that was left empty says nothing against the old values, unless the transaction that dropped the column
//     had changed its type first. That needs witnesses like any change of type.
//   - A single value confirms only itself. But most tables have some column with a single value, so in the copy of a
//     whole table that matters only if the type changed or the value is zero.
//   - The values of a categorical column confirm only themselves, unless it was merely reloaded. In any other column
//     that was copied, the doubt about values that no witness had is mild.
//   - A reloaded column gets a note only if other rows have taken the place of all witnesses.
func (t *Table) checkReplacement(ctx context.Context, dropped, successor, final column) ([]Doubt, error) {
	r := t.reader
	if dropped.database != successor.database || r.isCanceledByUndo(dropped.Ended) {
		return nil, nil
	}
	m, err := r.migrationBetween(ctx, dropped.period, successor.period)
	if err != nil {
		return nil, err
	}
	found, err := r.compareWitnesses(ctx, question{migration: m, expectedColumn: &dropped, column: successor, final: final, onlyFilled: true})
	if err != nil {
		return nil, err
	}
	writes, err := r.columnWrites(ctx, dropped.Ended, dropped.database)
	if err != nil {
		return nil, err
	}
	reloaded, err := r.reloadedAsByDump(ctx, dropped, successor)
	if err != nil {
		return nil, err
	}
	categorical, err := r.categorical(ctx, dropped, successor, found)
	if err != nil {
		return nil, err
	}
	switch {
	case found.anyDiffers():
		return doubtAllValues(m.commit, final, reasonReplaced), nil
	case writes[dropped.id()].Retyped && !found.confirmsSeveralValues():
		return doubtUnconfirmedValues(dropped.Ended, final, found), nil
	case found.confirmsOnlyZero(), found.confirmedValues == 1 && singledOut(dropped, successor), found.confirmsSeveralValues() && categorical && !reloaded:
		found.confirmsNull = true // rows with NULL were not compared
		return doubtUnconfirmedValues(m.commit, final, found), nil
	case reloaded && (found.agreeing > 0 || found.unrecognizedRows == 0):
	case found.confirmsSeveralValues():
		found.confirmsNull = true
		return warnOfUnconfirmedValues(m.commit, final, found), nil
	case found.anyNonNullAfter() || !dropped.sameType(successor):
		r.tellUser(noteValuesOnlyCast, m.commit, final)
	}
	return nil, nil
}

// singledOut reports whether a replacement was about this column, and did not merely take it along with its table.
func singledOut(dropped, successor column) bool {
	return dropped.table.Oid == successor.table.Oid || !dropped.sameType(successor)
}

// NameDoubt returns nil unless names cannot tell which column of a successor table is which. That is so if the successor
// once had all names of the original, and one of those has since passed from a column that still exists to another.
func (t *Table) NameDoubt() *Doubt {
	if !t.existsToday() || !t.OriginalDropped() {
		return nil
	}
	old, final := last(t.originalPeriods).columns(), last(t.currentPeriods)
	today := final.columns()
	// now and then give for each old column the index of the one with its name, today and in period p.
	now := matchByName(today, old)
	for _, p := range slices.Backward(t.currentPeriods) {
		columns := p.columns()
		then := matchByName(columns, old)
		if p.After < last(t.originalPeriods).Until || slices.Contains(then, NoMatch) {
			continue
		}
		for i, c := range old {
			holder := columns[then[i]].Number
			if now[i] != NoMatch && today[now[i]].Number != holder && final.table.Has(holder) {
				return &Doubt{Commit: p.Ended, Reason: fmt.Sprintf(reasonNameReassigned, p.Ended.XID, quote(c.Names[0]))}
			}
		}
	}
	return nil
}

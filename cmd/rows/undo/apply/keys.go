package apply

import (
	"fmt"
	"slices"

	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/undo/plan"
)

// This file has the subqueries from which the checks of constraints are built. Each returns the keys of one side of a
// constraint (see table.go) as k0, k1 and so on: of the rows in the table, of the planned rows before or after the
// undo, or of the staged rows. The tests at its beginning tell whether a step can affect a side at all, so that
// needless checks are left out.

// rowNumber, rowTable and rowTID name the plan's own columns next to those of the table.
const (
	rowNumber = `"everpage n"`
	rowTable  = `"everpage rel"`
	rowTID    = `"everpage tid"`
)

// isTableOf reports whether a side belongs to the step's table, or to one of its partitions.
func (s *step) isTableOf(d side) bool { return d.rootOID == s.dest.oid }

// updatesKeys reports whether the step's updates can change the keys of a side, or which rows belong to it.
func (s *step) updatesKeys(d side) bool {
	if !s.isTableOf(d) {
		return false
	}
	mayMove := d.isPartition() && s.Has(plan.Update) // into or out of the side's partition
	return mayMove || s.anyColumn(func(c column) bool { return c.updated && d.usesColumn(c) })
}

// reinsertedKeys reports whether the step's updates at one end of a foreign key include rows that were absent for a time.
// Those count as both removing and adding their keys.
func (s *step) reinsertedKeys(d side) bool { return d.foreign && len(s.ReinsertedRows) > 0 }

// addsKeys reports whether the step may give a side keys that it does not have.
func (s *step) addsKeys(d side) bool {
	return s.isTableOf(d) && (s.Has(plan.Insert) || s.reinsertedKeys(d) || s.updatesKeys(d))
}

// removesKeys reports whether the step may take keys from a side.
func (s *step) removesKeys(d side) bool {
	return s.isTableOf(d) && (s.Has(plan.Delete) || s.reinsertedKeys(d) || s.updatesKeys(d))
}

func (s *step) affects(d side) bool { return s.addsKeys(d) || s.removesKeys(d) }

// keysMayChangeHands reports whether the step may pass a referenced key from one row to another.
func (s *step) keysMayChangeHands(k *constraint) bool {
	return s.addsKeys(k.parent) && s.removesKeys(k.parent)
}

// checksNeed reports whether the checks of a side need a column's values in the plan. A partition's bound may read any
// column.
func (s *step) checksNeed(d side, c column) bool {
	return (d.isPartition() || d.usesColumn(c)) && s.affects(d)
}

// maySwapUniqueValues reports whether updated rows can take each other's values in an index.
func (s *step) maySwapUniqueValues(k *constraint) bool { return !k.foreign && s.updatesKeys(k.child) }

// keyList selects the keys as k0, k1 and so on.
func (d side) keyList() string {
	list := make([]string, len(d.keys))
	for i, key := range d.keys {
		list[i] = fmt.Sprintf("%s AS k%d", key, i)
	}
	return commas(list...)
}

// keyNames lists the keys of a subquery, such as "c.k0, c.k1".
func (d side) keyNames(alias string) string {
	list := make([]string, len(d.keys))
	for i := range d.keys {
		list[i] = fmt.Sprintf("%s.k%d", alias, i)
	}
	return commas(list...)
}

// currentKeys is a subquery for the keys that the table has, each with the place and the xmin of its row.
func (d side) currentKeys() string {
	return fmt.Sprintf("(SELECT tableoid AS rel, ctid AS tid, xmin AS writer, %s FROM %s WHERE %s)", d.keyList(), d.fromItem, allOf(d.predicate))
}

// keysAfterUndo is a subquery for the keys that the planned rows will have.
func (s *step) keysAfterUndo(d side) string {
	return s.plannedKeys(d, s.plannedColumns(), "after", writesVersion)
}

// keysBeforeUndo is a subquery for the keys that the planned rows have. It serves only the parent's side, since the plan
// has present values only of referenced columns.
func (s *step) keysBeforeUndo(d side) string {
	return s.plannedKeys(d, s.isReferencedKey, "before", removesVersion)
}

// plannedKeys is a subquery for the keys of the planned rows that meet a condition. prefix is "before" or "after".
//
// The keys, the predicate and the bound of a side are expressions on the table's columns. The inner query therefore gives
// the texts the names and types of those columns.
func (s *step) plannedKeys(d side, columns func(column) bool, prefix, condition string) string {
	list := each(s.columns(columns), func(c column) string { return c.castFromText(field(prefix)(c)) + " AS " + c.quoted() })
	list = append(list, "n AS "+rowNumber, "rel AS "+rowTable, "tid AS "+rowTID)
	rows := fmt.Sprintf("SELECT %s FROM %s WHERE %s", commas(list...), s.planned, condition)
	keys := commas(rowNumber+" AS n", rowTable+" AS rel", rowTID+" AS tid", d.keyList())
	return fmt.Sprintf("(SELECT %s\n        FROM (%s) x WHERE %s)", keys, rows, hiddenFromPlanner(allOf(d.partitionBound, d.predicate)))
}

// keysMatch tests whether a child refers to a parent, given the aliases of two subqueries. For an index, whose sides are
// the same, it tests whether two rows collide.
func (k *constraint) keysMatch(parent, child string) string {
	return k.compare(parent, child, k.operators)
}

// parentKeysEqual tests whether two parents have the same key.
func (k *constraint) parentKeysEqual(a, b string) string { return k.compare(a, b, k.parentEquals) }

// compare tests whether the keys of two subqueries match, given their aliases and an operator for each key column.
func (k *constraint) compare(left, right string, operators []string) string {
	list := make([]string, len(operators))
	for i, operator := range operators {
		key := fmt.Sprintf(".k%d", i)
		list[i] = reference.Compare(left+key, k.collations[i], operator, right+key)
		if k.nullsNotDistinct {
			list[i] = anyOf(list[i], fmt.Sprintf("%s.k%d IS NOT DISTINCT FROM NULL AND %s.k%[2]d IS NOT DISTINCT FROM NULL", left, i, right))
		}
	}
	return allOf(list...)
}

// needsParent tests whether child row c has to have a parent: under MATCH FULL if any key is set, and otherwise if all are.
func (k *constraint) needsParent() string {
	if k.matchFull {
		return hiddenFromPlanner("pg_catalog.num_nonnulls(" + k.child.keyNames("c") + ") > 0")
	}
	return hiddenFromPlanner("pg_catalog.num_nulls(" + k.child.keyNames("c") + ") = 0")
}

// stepChanging returns the step that changes the keys of a side, or nil.
func (all steps) stepChanging(d side) *step {
	if i := slices.IndexFunc(all, func(s *step) bool { return s.affects(d) }); i >= 0 {
		return all[i]
	}
	return nil
}

// unplannedKeys is a subquery for the keys of the rows that no plan changes.
func (all steps) unplannedKeys(d side) string {
	s := all.stepChanging(d)
	if s == nil {
		return d.currentKeys()
	}
	return fmt.Sprintf("(SELECT * FROM %s x WHERE NOT EXISTS (SELECT FROM %s p WHERE p.rel = x.rel AND p.tid = x.tid))", d.currentKeys(), s.planned)
}

// version is the state of a staged row s before or after the transactions.
type version struct {
	exists string              // tests whether the row has this version
	value  func(column) string // the expression for a column's text
}

// A staged row has an old text only for the columns that changed. In the others, the new text serves both versions.
var (
	oldVersion = version{hasOldVersion, func(c column) string {
		return fmt.Sprintf("CASE WHEN %s THEN s.old%[2]s ELSE s.new%[2]s END", wasChanged(c), c.slot)
	}}
	newVersion = version{hasNewVersion, field("s.new")}
)

// stagedAsTableRows is a query for a version of the staged rows s that meet a condition, with the table's column names.
func (s *step) stagedAsTableRows(v version, condition string) string {
	list := each(s.dest.columns, func(c column) string { return c.castFromText(v.value(c)) + " AS " + c.quoted() })
	return fmt.Sprintf("SELECT %s FROM %s s WHERE %s", commas(append(list, "n AS "+rowNumber)...), s.staged, allOf(v.exists, condition))
}

// stagedKeys is a subquery for the keys of stagedAsTableRows.
func (s *step) stagedKeys(d side, v version, condition string) string {
	return fmt.Sprintf("(SELECT %s AS n, %s FROM (%s) x WHERE %s)", rowNumber, d.keyList(), s.stagedAsTableRows(v, condition), allOf(d.partitionBound))
}

// lostKey tests whether the transactions deleted staged row s or changed its key. All columns of a deleted row count as
// changed. Batch.ReinsertedRows adds the updates whose rows were deleted and inserted again on the way.
func (s *step) lostKey(d side) string {
	return anyOf(append(each(s.columns(d.usesColumn), wasChanged), s.ReinsertedRows.Has("s.n"))...)
}

// regainsKey tests whether a row of the plan gets its old key back: a column of the key is reverted, the row was
// deleted, or it was deleted and inserted again on the way.
func (s *step) regainsKey(d side) string {
	reverts := each(s.columns(func(c column) bool { return c.updated && d.usesColumn(c) }), field("revert"))
	return anyOf(append(reverts, isInsertedOrBack, s.ReinsertedRows.Has("n"))...)
}

// regainedKeys is a subquery for the keys that planned rows get back.
func (s *step) regainedKeys(d side) string {
	return s.plannedKeys(d, s.plannedColumns(), "after", s.regainsKey(d))
}

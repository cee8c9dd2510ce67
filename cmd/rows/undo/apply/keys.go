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

// updates reports whether the step's updates can change the keys of a side, or which rows belong to it.
func (s *step) updates(d side) bool {
	// root is the OID of the side's table or partition root. bound is its partition constraint, if it is a partition.
	if d.root != s.now.oid {
		return false
	}
	mayMove := d.bound != "" && s.Has(plan.Update) // into or out of the side's partition
	return mayMove || slices.ContainsFunc(s.now.columns, func(c column) bool { return c.touched && d.covers(c) })
}

// addsKeys reports whether the step may give a side keys that it does not have. replaces holds for a foreign key if the
// batch has Returned rows, which count as both removing and adding their keys.
func (s *step) addsKeys(d side) bool {
	return d.root == s.now.oid && (s.Has(plan.Insert) || s.replaces(d) || s.updates(d))
}

// removesKeys reports whether the step may take keys from a side.
func (s *step) removesKeys(d side) bool {
	return d.root == s.now.oid && (s.Has(plan.Delete) || s.replaces(d) || s.updates(d))
}

func (s *step) affects(d side) bool { return s.addsKeys(d) || s.removesKeys(d) }

// needs reports whether the checks of a side need a column's values in the plan. A partition's bound may read any
// column.
func (s *step) needs(d side, c column) bool {
	return (d.bound != "" || d.covers(c)) && s.affects(d)
}

// recomputes reports whether updates may change a generated column of a constraint that the undo has to check, although
// the batch shows no change of it: the column was added later, or a merge gives its inputs a new combination.
// PostgreSQL itself checks the constraints that are neither foreign keys nor deferrable.
func (s *step) recomputes(k *constraint, merge bool) bool {
	return (k.foreign || k.deferrable) && s.Has(plan.Update) && slices.ContainsFunc(s.now.columns, func(c column) bool {
		covers := func(d side) bool { return d.root == s.now.oid && slices.Contains(d.columns, c.number) }
		return c.generated && !c.touched && (merge || c.old < 0) && (covers(k.child) || covers(k.parent))
	})
}

// maySwap reports whether updated rows can take each other's values in an index.
func (s *step) maySwap(k *constraint) bool { return !k.foreign && s.updates(k.child) }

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

// current is a subquery for the keys that the table has, each with the place and the xmin of its row.
func (d side) current() string {
	return fmt.Sprintf("(SELECT tableoid AS rel, ctid AS tid, xmin AS writer, %s FROM %s WHERE %s)", d.keyList(), d.from, allOf(d.predicate))
}

// after is a subquery for the keys that the planned rows will have.
func (s *step) after(d side) string {
	return s.plannedKeys(d, s.carried(), "after", writesVersion)
}

// before is a subquery for the keys that the planned rows have. It serves only the parent's side, since the plan has
// present values only of referenced columns.
func (s *step) before(d side) string {
	return s.plannedKeys(d, s.referenced, "before", removesVersion)
}

// plannedKeys is a subquery for the keys of the planned rows that meet a condition. prefix is "before" or "after".
//
// The keys, the predicate and the bound of a side are expressions on the table's columns. The inner query therefore gives
// the texts the names and types of those columns.
func (s *step) plannedKeys(d side, columns func(column) bool, prefix, condition string) string {
	list := each(s.columns(columns), func(c column) string { return c.typed(field(prefix)(c)) + " AS " + c.quoted() })
	list = append(list, "n AS "+rowNumber, "rel AS "+rowTable, "tid AS "+rowTID)
	rows := fmt.Sprintf("SELECT %s FROM %s WHERE %s", commas(list...), s.planned, condition)
	keys := commas(rowNumber+" AS n", rowTable+" AS rel", rowTID+" AS tid", d.keyList())
	return fmt.Sprintf("(SELECT %s\n        FROM (%s) x WHERE %s)", keys, rows, opaque(allOf(d.bound, d.predicate)))
}

// compare tests whether the keys of two subqueries match, given their aliases and an operator for each key column. In an
// index with NULLS NOT DISTINCT, two NULLs match too.
func (k *constraint) compare(left, right string, operators []string) string {
	list := make([]string, len(operators))
	for i, operator := range operators {
		key := fmt.Sprintf(".k%d", i)
		list[i] = reference.Compare(left+key, k.collations[i], operator, right+key)
		if k.nullsCompare && !k.foreign {
			list[i] = anyOf(list[i], fmt.Sprintf("%s.k%d IS NOT DISTINCT FROM NULL AND %s.k%[2]d IS NOT DISTINCT FROM NULL", left, i, right))
		}
	}
	return allOf(list...)
}

// refers tests whether child row c has to have a parent: under MATCH FULL if any key is set, and otherwise if all are.
func (k *constraint) refers() string {
	if k.nullsCompare {
		return opaque("pg_catalog.num_nonnulls(" + k.child.keyNames("c") + ") > 0")
	}
	return opaque("pg_catalog.num_nulls(" + k.child.keyNames("c") + ") = 0")
}

// affecting returns the step that changes the keys of a side, or nil.
func (all steps) affecting(d side) *step {
	if i := slices.IndexFunc(all, func(s *step) bool { return s.affects(d) }); i >= 0 {
		return all[i]
	}
	return nil
}

// unplanned is a subquery for the keys of the rows that no plan changes.
func (all steps) unplanned(d side) string {
	s := all.affecting(d)
	if s == nil {
		return d.current()
	}
	return fmt.Sprintf("(SELECT * FROM %s x WHERE NOT EXISTS (SELECT FROM %s p WHERE p.rel = x.rel AND p.tid = x.tid))", d.current(), s.planned)
}

// version is the state of a staged row s before or after the transactions.
type version struct {
	exists string              // tests whether the row has this version
	value  func(column) string // the expression for a column's text
}

// A staged row has an old text only for the columns that changed. In the others, the new text serves both versions.
var (
	oldVersion = version{hasOldVersion, func(c column) string {
		return fmt.Sprintf("CASE WHEN %s THEN s.old%[2]s ELSE s.new%[2]s END", changed(c), c.slot)
	}}
	newVersion = version{hasNewVersion, field("s.new")}
)

// stagedAs is a query for a version of the staged rows s that meet a condition, with the table's column names.
func (s *step) stagedAs(v version, condition string) string {
	list := each(s.now.columns, func(c column) string { return c.typed(v.value(c)) + " AS " + c.quoted() })
	return fmt.Sprintf("SELECT %s FROM %s s WHERE %s", commas(append(list, "n AS "+rowNumber)...), s.staged, allOf(v.exists, condition))
}

// stagedKeys is a subquery for the keys of stagedAs.
func (s *step) stagedKeys(d side, v version, condition string) string {
	return fmt.Sprintf("(SELECT %s AS n, %s FROM (%s) x WHERE %s)", rowNumber, d.keyList(), s.stagedAs(v, condition), allOf(d.bound))
}

// lostKey tests whether the transactions deleted staged row s or changed its key. All columns of a deleted row count as
// changed. Batch.ReinsertedRows adds the updates whose rows were deleted and inserted again on the way.
func (s *step) lostKey(d side) string {
	return anyOf(append(each(s.columns(d.covers), changed), s.ReinsertedRows.Has("s.n"))...)
}

// repoints tests whether a row of the plan gets its old key back: a column of the key is reverted, the row was deleted
// (returnsWhole), or it was deleted and inserted again on the way (Returned).
func (s *step) repoints(d side) string {
	reverts := each(s.columns(func(c column) bool { return c.touched && d.covers(c) }), field("revert"))
	return anyOf(append(reverts, returnsWhole, s.ReinsertedRows.Has("n"))...)
}

// repointed is a subquery for the keys that planned rows get back.
func (s *step) repointed(d side) string { return s.plannedKeys(d, s.carried(), "after", s.repoints(d)) }

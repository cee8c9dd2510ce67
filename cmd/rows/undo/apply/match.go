package apply

import (
	"fmt"
	"strings"

	"everpage/cmd/rows/undo/plan"
)

// This file finds the row t of the table for each staged row s, by its key or else by all its values. It fills the
// step's table planned with those pairs, and with the values that each row will have. judge.go then removes the
// conflicts.
//
// Values are compared as text. In the SQL, s.untouched is the xmin that the history last saw in
// the row, and s.place is its TID there.

// sameKey tests whether row t has the key of the given values.
func (s *step) sameKey(value func(column) string) string {
	var equal []string
	for i, key := range s.key.child.keys {
		for _, c := range s.columns(func(c column) bool { return key == c.name || key == c.quoted() }) {
			equal = append(equal, fmt.Sprintf("t.%s::%s %s %s", key, c.baseType, s.key.operators[i], c.castFromText(value(c))))
		}
	}
	return allOf(equal...)
}

// pairEqual is a FROM clause that pairs the staged rows s that meet a condition with equal rows t, one for one. Both
// sides number the rows that have the same text (whole), and the nth of one is paired with the nth of the other. The
// rows that no other transaction wrote come first on both sides, so that they find each other.
//
// m has the numbered rows of the table, and known marks those that are still at the place of a staged row. For example,
// if the transactions inserted two equal rows and the table has three, the two at the staged places are paired.
func (s *step) pairEqual(condition string, compared func(column) bool, value func(column) string) string {
	columns := s.columns(compared)
	staged, current := textArray(each(columns, value))+"::pg_catalog.text", textArray(each(columns, currentText))+"::pg_catalog.text"
	return fmt.Sprintf(`(SELECT s.*, %[1]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[1]s ORDER BY writer <> '0', place, n) AS nth
        FROM %[3]s s WHERE %[6]s) s
    JOIN (SELECT t.tableoid AS rel, t.ctid AS tid, %[2]s AS whole,
            pg_catalog.row_number() OVER (PARTITION BY %[2]s ORDER BY known.place IS NULL, NOT %[5]s, t.ctid, t.tableoid) AS nth
        FROM %[4]s t LEFT JOIN (SELECT DISTINCT place FROM %[3]s s WHERE %[6]s) known ON known.place = t.ctid
        WHERE %[2]s IN (SELECT %[1]s FROM %[3]s s WHERE %[6]s)) m USING (whole, nth)
    JOIN %[4]s t ON t.tableoid = m.rel AND t.ctid = m.tid`, staged, current, s.staged, s.dest.fromItem, s.hasExpectedXmin(), condition)
}

// hasExpectedXmin tests whether row t is the version that the transactions left. Equal rows without a key are
// interchangeable.
func (s *step) hasExpectedXmin() string {
	if !s.hasKey() {
		return "(t.xmin IN (SELECT DISTINCT untouched FROM " + s.staged + "))"
	}
	return "t.xmin = s.untouched"
}

// expectedInTable tests whether the table should have a row for staged row s.
const expectedInTable = "s.action <> 'i' AND s.selected AND s.refusal IS NULL"

// matches is the FROM clause that pairs each staged row s with the table's row t. The pairs are in the table's order, so
// that locking and writing each pass over its pages once.
//
// A step that is only a parent updates and deletes nothing, so it has no pairs.
func (s *step) matches() string {
	const order = " ORDER BY t.tableoid, t.ctid"
	switch {
	case s.role == roleParent:
		return s.staged + " s JOIN " + s.dest.fromItem + " t ON false"
	case !s.hasKey(): // the table is locked
		return s.pairEqual(expectedInTable, func(c column) bool { return c.hasNewValues() && !c.replacesDropped && !c.generated }, field("s.new")) + order
	}
	return fmt.Sprintf("%s s JOIN %s t ON %s WHERE %s%s", s.staged, s.dest.fromItem, s.sameKey(field("s.new")), expectedInTable, order)
}

// awaitsOldValue tests whether a column of row t has yet to get its old value back.
// One that replaces a dropped column may have that value already.
func awaitsOldValue(c column) string {
	if c.replacesDropped {
		return allOf(wasChanged(c), currentText(c)+" IS DISTINCT FROM s.old"+c.slot)
	}
	return wasChanged(c)
}

// reversal returns a test for whether a column of row t is reverted, and its text after the undo.
//
//   - A column gets its old value if no other transaction wrote it, and it still has the new one.
//   - Nobody can have written a column that the program itself restores.
//   - A counter that others wrote gets the difference added, unless a value is NULL or not finite.
func reversal(c column) (condition, after string) {
	if !c.updated {
		return "false", currentText(c)
	}
	condition = awaitsOldValue(c)
	if !c.restoredByDDL {
		condition = allOf(condition, "NOT "+hasColumnBit("written", c), stillHasNewValue(c))
	}
	after = fmt.Sprintf("CASE WHEN %s THEN s.old%s", condition, c.slot)
	if c.isCounter {
		sum := fmt.Sprintf("(t.%s::numeric + s.old%s::numeric - s.new%[2]s::numeric)", c.quoted(), c.slot)
		possible := allOf(wasChanged(c), "pg_catalog.scale"+sum+" IS NOT NULL")
		condition = anyOf(condition, possible)
		after += fmt.Sprintf(" WHEN %s THEN pg_catalog.concat(%s::%s)", possible, sum, c.typ)
	}
	return condition, after + " ELSE " + currentText(c) + " END"
}

// match creates the table of planned rows. It finds and locks the rows to update or delete, and adds those to insert.
func (s *step) match() string {
	list := strings.Join(append(s.evidence(), s.plannedValues()...), ",\n    ")
	create := fmt.Sprintf("CREATE TEMPORARY TABLE %s ON COMMIT DROP AS SELECT %s\n    FROM %s", s.planned, list, s.matches())
	sql := s.tunedForMatching(s.lockRows(create))
	// The history has seen an unexpected version that is older than the plan, unless a rewrite hides its age.
	sql += fmt.Sprintf("UPDATE %s SET unseen = false WHERE unseen AND %s IS NOT TRUE AND rel NOT IN (%s AND newer);\n",
		s.planned, s.program.historyEnd.isNewer("version"), rewrittenTables)

	if s.Has(plan.Insert) {
		// pack lists fields and their values; it may group columns into arrays. A staged writer of '0' means none.
		names, values := s.dest.pack("after", s.plannedColumns(), field("old"))
		sql += fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM %s s WHERE action = 'i' AND refusal IS NULL;\n", s.planned,
			commas(append(names, "n, action, selected, stuck, same, untouched, writer, contested")...),
			commas(append(values, "n, action, selected, stuck, true, writer = '0', nullif(writer, '0')", s.editedNames())...), s.staged)
	}
	return sql + s.createIndexes(s.planned, "n", "tid") + "ANALYZE " + s.planned + " (n, action, selected, rel, tid);\n"
}

// evidence selects the columns by which a pair of s and t is judged:
//
//   - changed has a bit for each column that has yet to get its old value back.
//   - same is false for a row to delete that no longer has all its new values.
//   - untouched says that no other transaction has written the row; otherwise writer names one.
//   - unseen says that the row has a version that the history has not shown.
//   - contested names the columns whose later changes rule out a merge.
//   - restated names those that another transaction may have assigned, but has not changed.
func (s *step) evidence() []string {
	pending := "s.changed"
	for _, c := range s.columns(func(c column) bool { return c.replacesDropped }) {
		pending = fmt.Sprintf("pg_catalog.set_bit(%s, %d, %s::int)::pg_catalog.varbit", pending, c.index, awaitsOldValue(c))
	}
	same := "true"
	if s.Has(plan.Delete) {
		compared := s.columns(func(c column) bool { return c.hasNewValues() && !c.generated })
		same = anyOf("s.action <> 'd'", allOf(each(compared, stillHasNewValue)...))
	}
	return []string{
		"s.n, s.action, s.selected, s.stuck, t.tableoid AS rel, t.ctid AS tid, t.xmin AS version",
		pending + " AS changed",
		same + " AS same",
		"s.writer = '0' AND " + s.hasExpectedXmin() + " AS untouched",
		"(" + s.hasExpectedXmin() + ") IS NOT TRUE AS unseen",
		"CASE WHEN s.writer <> '0' THEN s.writer WHEN NOT " + s.hasExpectedXmin() + " THEN t.xmin END AS writer",
		s.contestedNames() + " AS contested",
		s.restatedNames() + " AS restated",
	}
}

// plannedValues selects the fields revert, after and before, each for the columns that need it.
func (s *step) plannedValues() (list []string) {
	add := func(prefix string, wanted func(column) bool, value func(column) string) {
		names, values := s.dest.pack(prefix, wanted, value)
		for i, name := range names {
			list = append(list, values[i]+" AS "+name)
		}
	}
	add("revert", func(c column) bool { return c.updated }, func(c column) string {
		condition, _ := reversal(c)
		return condition
	})
	add("after", s.plannedColumns(), func(c column) string {
		_, after := reversal(c)
		return after
	})
	add("before", s.isReferencedKey, currentText)
	return list
}

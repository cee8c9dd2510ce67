package apply

import (
	"fmt"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
)

// This file keeps a deleted row from returning to a table without a key if somebody has inserted it again, as in a repair
// by hand. Such a table may also hold equal rows on purpose, so only those count that are newer than the first
// transaction, and each stands in the way of one deleted row:
//
//	deleted    survived   inserted since   conflicts   return
//	A, A, B               A                A           A, B
//	A          A                                       A
//
// The history shows the rows that were inserted with equal values, whatever values they have now (plan.Row.Duplicate).
// The table shows those that are equal now, whatever way they came by. There a row's xmin tells its age. It does not
// tell an insert from an update or a rewrite, so those count too.

// mayMakeDuplicates reports whether rows return to a table in which nothing else would notice equal ones. In a successor,
// those count as back already (markAlreadyBack).
func (s *step) mayMakeDuplicates() bool {
	return s.isWritten() && s.Has(plan.Insert) && !s.hasKey() && !s.createsTable() && !s.isSuccessorTable()
}

// isDuplicated reports whether the history has shown a row that stands in the way of the current one. If that is still
// equal, it may count as back already instead. If the table has got a key since, that decides.
func (p *projection) isDuplicated() bool {
	d := p.row.Duplicate
	if !d.Exists() || !p.isWritten() || p.hasKey() {
		return false
	}
	return d.Changed || p.mayMakeDuplicates()
}

// equalRowsQuery pairs the returning rows with the newer rows t that have the same text, the nth with the nth. It omits
// the rows t that the undo updates or deletes. The rows for which the history has shown an equal one come first, so that
// this counts once. Its arguments are the text of t, the table, the test for a newer row, the text of a staged row s, the
// tables of staged and planned rows, and the reason of those first rows.
const equalRowsQuery = `WITH present AS MATERIALIZED (
        SELECT t.xmin AS writer, %[1]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[1]s ORDER BY t.tableoid, t.ctid) AS nth
        FROM %[2]s t
        WHERE %[3]s AND %[1]s IN (SELECT %[4]s FROM %[5]s s WHERE action = 'i')
            AND NOT EXISTS (SELECT FROM %[6]s p WHERE p.rel = t.tableoid AND p.tid = t.ctid)
    ), deleted AS (
        SELECT n, %[4]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[4]s ORDER BY refusal IS NULL, n) AS nth
        FROM %[5]s s
        WHERE %[4]s IN (SELECT whole FROM present)
            AND (n IN (SELECT n FROM %[6]s WHERE action = 'i') OR refusal OPERATOR(pg_catalog.=) %[7]s)
    )
    SELECT n, writer FROM deleted JOIN present USING (whole, nth)`

// rejectDuplicates makes conflicts of the deleted rows that have been inserted again. If the program itself has rewritten
// the table, the xmins tell nothing, and all equal rows count.
func (s *step) rejectDuplicates() string {
	if !s.mayMakeDuplicates() {
		return ""
	}
	columns := s.columns(column.storedThroughout)
	current := textArray(each(columns, currentText)) + "::pg_catalog.text"
	old := textArray(each(columns, field("s.old"))) + "::pg_catalog.text"
	newer := hiddenFromPlanner(anyOf(s.program.beforeOtherWork.isNewer("t.xmin"), "t.tableoid IN ("+rewrittenTables+")"))
	query := fmt.Sprintf(equalRowsQuery, current, s.dest.fromItem, newer, old, s.staged, s.planned, equalRowReason.sql())
	return withoutNestedLoops(s.reject(equalRowReason, query))
}

// countDuplicates follows findConflicts, and counts the rows that equal ones keep from returning.
func (s *step) countDuplicates(db database) (int64, error) {
	if !s.isWritten() || !s.Has(plan.Insert) || s.hasKey() {
		return 0, nil
	}
	messages := commas(session.Literal(equalRowReason.message), session.Literal(onceEqualRowReason.message))
	counts, err := db.count(fmt.Sprint(conflictsTable, " WHERE step = ", s.id), reasonMessageColumn+" IN ("+messages+")")
	if err != nil {
		return 0, err
	}
	return counts[0], nil
}

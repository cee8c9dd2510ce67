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
// A row's xmin tells its age. It does not tell an insert from an update or a rewrite, so those count too.

// mayMakeDuplicates reports whether rows return to a table in which nothing else would notice equal ones. In a successor,
// those count as back already (markAlreadyBack).
func (s *step) mayMakeDuplicates() bool {
	return s.isWritten() && s.Has(plan.Insert) && !s.hasKey() && !s.createsTable() && !s.isSuccessorTable()
}

// equalRowsQuery pairs the returning rows with the newer rows t that have the same text, the nth with the nth. It omits
// the rows t that the undo updates or deletes. Its arguments are the text of t, the table, the test for a newer row, the
// text of a staged row s, and the tables of staged and planned rows.
const equalRowsQuery = `WITH present AS MATERIALIZED (
        SELECT t.xmin AS writer, %[1]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[1]s ORDER BY t.tableoid, t.ctid) AS nth
        FROM %[2]s t
        WHERE %[3]s AND %[1]s IN (SELECT %[4]s FROM %[5]s s WHERE action = 'i')
            AND NOT EXISTS (SELECT FROM %[6]s p WHERE p.rel = t.tableoid AND p.tid = t.ctid)
    ), deleted AS (
        SELECT n, %[4]s AS whole, pg_catalog.row_number() OVER (PARTITION BY %[4]s ORDER BY n) AS nth
        FROM %[5]s s
        WHERE %[4]s IN (SELECT whole FROM present) AND n IN (SELECT n FROM %[6]s WHERE action = 'i')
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
	query := fmt.Sprintf(equalRowsQuery, current, s.dest.fromItem, newer, old, s.staged, s.planned)
	return withoutNestedLoops(s.reject(equalRowReason, query))
}

// countDuplicates follows findConflicts, and counts the rows that rejectDuplicates has rejected.
func (s *step) countDuplicates(db database) (int64, error) {
	if !s.mayMakeDuplicates() {
		return 0, nil
	}
	counts, err := db.count(fmt.Sprint(conflictsTable, " WHERE step = ", s.id), reasonMessageColumn+" = "+session.Literal(equalRowReason.message))
	if err != nil {
		return 0, err
	}
	return counts[0], nil
}

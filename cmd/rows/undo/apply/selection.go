package apply

import (
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
)

// This file implements plan.Options.Where and plan.Options.Related. Both set the column selected of the staged rows,
// before any row is matched.
//
// Where is a condition that narrows the undo to some rows of the selected tables. Related widens it again along foreign
// keys. stagedAsTableRows presents the old or new version of staged rows with the table's own column names and types, so
// that the condition can be evaluated on them.

// selectionRule labels all edges of this file. It does not matter by which kind a row is reached.
const selectionRule = 0

// undecided is the refusal, as an expression, of a row for which the condition cannot be evaluated.
var undecided = misfitReason("--where reads a value that cannot be converted to the current type").sql()

// decided tests whether a staged row does not have that refusal.
var decided = "refusal::pg_catalog.text IS DISTINCT FROM " + undecided + "::pg_catalog.text"

// applyWhere deselects the rows for which a condition held neither before nor after the transactions. The condition is the
// user's SQL, and runs through EXECUTE so that it sees no variables.
func (s *step) applyWhere(condition string) string {
	var sql string
	// The staged column misfits lists the values of each row that do not fit today's types.
	for _, c := range s.columns(func(c column) bool { return c.mayNotFit }) {
		sql += s.markUndecided(condition, c)
	}
	bothVersions := s.stagedAsTableRows(oldVersion, allRows) + " UNION ALL " + s.stagedAsTableRows(newVersion, allRows)
	deselect := fmt.Sprintf(`WITH matching AS MATERIALIZED (%s)
UPDATE %s s SET selected = false
WHERE n IN (SELECT n FROM %[2]s EXCEPT TABLE matching) AND %[3]s`, s.meeting(condition, bothVersions), s.staged, decided)
	return sql + "EXECUTE " + session.Literal(deselect) + ";\n" + s.selectReplacements()
}

// meeting is a query for the numbers of those rows of stagedAsTableRows that meet the user's condition. That may use the
// table's name and its virtual columns, and may end with a comment.
func (s *step) meeting(condition, rows string) string {
	// A condition on a newer column fails.
	list := slices.Concat(each(s.columns(column.inBatch), column.quoted), s.dest.virtualColumns, []string{rowNumber})
	return fmt.Sprintf("SELECT %s AS n FROM (SELECT %s FROM (%s) x) %s WHERE (%s\n)",
		rowNumber, commas(list...), rows, pgx.Identifier{s.dest.relation}.Sanitize(), condition)
}

// markUndecided makes conflicts of the rows whose value in a column did not fit its new type, if the condition reads it.
//
// To find out whether it does, the column is replaced by 1 / 0. PostgreSQL's planner folds that constant, and fails, only
// if the condition reads it, also through a whole row or a virtual column.
func (s *step) markUndecided(condition string, c column) string {
	probe := version{value: func(other column) string {
		if other.index == c.index {
			return "(1 / 0)::pg_catalog.text"
		}
		return newVersion.value(other)
	}}
	return fmt.Sprintf(`BEGIN
    EXECUTE %s;
EXCEPTION WHEN division_by_zero THEN
    UPDATE %s SET refusal = %s WHERE selected AND %d = ANY (misfits);
END;
`, session.Literal("EXPLAIN "+s.meeting(condition, s.stagedAsTableRows(probe, allRows))), s.staged, undecided, c.index)
}

// selectReplacements selects a deleted row together with the row that took its key. Neither can be undone alone.
func (s *step) selectReplacements() string {
	if !s.mayHaveReplacements() {
		return ""
	}
	return fmt.Sprintf(`UPDATE %[1]s SET selected = true WHERE n IN (SELECT n FROM (
    SELECT n, selected, pg_catalog.bool_or(selected) OVER (PARTITION BY %[2]s) AS wanted FROM %[1]s WHERE action <> 'u') s
    WHERE wanted AND NOT selected);
`, s.staged, s.wholeRowKey())
}

// wholeRowKey lists the texts of the key of a staged row that was deleted or inserted.
func (s *step) wholeRowKey() string {
	return commas(each(s.rowKeyColumns(), func(c column) string { return "coalesce(old" + c.slot + ", new" + c.slot + ")" })...)
}

// replacementEdges is selectReplacements for a graph. It connects each row with the first that has its key, in both
// directions.
func (s *step) replacementEdges() string {
	if !s.mayHaveReplacements() {
		return ""
	}
	rows := fmt.Sprintf("(SELECT n, pg_catalog.min(n) OVER (PARTITION BY %s) AS head FROM %s WHERE action <> 'u') s WHERE n <> head",
		s.wholeRowKey(), s.staged)
	return addEdges(selectionRule, s, s, "SELECT n, head FROM "+rows) + addEdges(selectionRule, s, s, "SELECT head, n FROM "+rows)
}

// selectRelated follows foreign keys among the staged rows, in each direction until it finds no more:
//
//   - Down: the children of selected rows, before or after the transactions.
//   - Then up: the parents that must get their keys back for selected rows to refer to them again. The other children of
//     those parents stay unselected.
func (all steps) selectRelated() string {
	const unselected = "NOT selected"
	var down, up string
	for _, l := range all.links() {
		pairs := func(v version, parents, children string) string {
			return fmt.Sprintf("%s p JOIN %s c ON %s",
				l.parentStep.stagedKeys(l.parent, v, parents), l.childStep.stagedKeys(l.child, v, children), l.keysMatch("p", "c"))
		}
		down += addEdges(selectionRule, l.parentStep, l.childStep, "SELECT p.n, c.n FROM "+pairs(oldVersion, decided, unselected))
		down += addEdges(selectionRule, l.parentStep, l.childStep, "SELECT p.n, c.n FROM "+pairs(newVersion, decided, unselected))

		// lostKey tests whether the transactions deleted a row, or changed its columns on that side of the foreign key.
		lostParents := allOf(unselected, l.parentStep.lostKey(l.parent))
		returningChildren := allOf(decided, l.childStep.lostKey(l.child))
		up += addEdges(selectionRule, l.childStep, l.parentStep, "SELECT c.n, p.n FROM "+pairs(oldVersion, lostParents, returningChildren))
	}
	return all.selectAlong(down) + all.selectAlong(up)
}

// selectAlong selects the staged rows that can be reached from the selected ones. It takes the statements that add the
// edges (graph.go).
func (all steps) selectAlong(edges string) string {
	if edges == "" {
		return ""
	}
	edges += all.forStaged((*step).replacementEdges)
	selected := func(s *step) string { return "SELECT n FROM " + s.staged + " WHERE selected" }
	update := all.forStaged(func(s *step) string {
		return fmt.Sprintf(`UPDATE %[1]s SET selected = true WHERE NOT selected AND n IN (SELECT n FROM %[2]s WHERE step = %[3]d);
ANALYZE %[1]s (selected);
`, s.staged, reachedTable, s.id)
	})
	return createEdges + withoutNestedLoops(edges) + indexEdges + all.followEdges(selected, withoutNestedLoops(update)) + dropEdges
}

package apply

import (
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
)

// This file implements plan.Options.Where and plan.Options.Related. Both set the column selected of the staged rows,
// before any row is matched.

// undecided is the refusal, as an expression, of a row for which the condition cannot be evaluated.
var undecided = misfitReason("--where reads a value that cannot be converted to the current type").sql()

// filter deselects the rows for which a condition held neither before nor after the transactions. A row is a conflict
// if the condition reads a column whose value did not fit.
func (s *step) filter(condition string) string {
	list := slices.Concat(each(s.columns(column.known), column.quoted), s.now.virtual, []string{rowNumber})
	matching := func(rows string) string {
		return fmt.Sprintf("SELECT %s AS n FROM (SELECT %s FROM (%s) x) %s WHERE (%s\n)",
			rowNumber, commas(list...), rows, pgx.Identifier{s.now.relation}.Sanitize(), condition)
	}
	var sql string
	for _, c := range s.columns(func(c column) bool { return c.converted }) {
		// The planner folds the constant only if the condition reads it, also through a whole row or a virtual column.
		probe := version{value: func(other column) string {
			if other.index == c.index {
				return "(1 / 0)::pg_catalog.text"
			}
			return newVersion.value(other)
		}}
		sql += fmt.Sprintf("BEGIN\n    EXECUTE %s;\nEXCEPTION WHEN division_by_zero THEN\n    UPDATE %s SET refusal = %s WHERE selected AND %d = ANY (misfits);\nEND;\n",
			session.Literal("EXPLAIN "+matching(s.stagedAs(probe, ""))), s.staged, undecided, c.index)
	}
	return sql + "EXECUTE " + session.Literal(fmt.Sprintf(`WITH matching AS MATERIALIZED (%s)
UPDATE %s s SET selected = false WHERE n IN (SELECT n FROM %[2]s EXCEPT TABLE matching)
    AND refusal::pg_catalog.text IS DISTINCT FROM %[3]s::pg_catalog.text`,
		matching(s.stagedAs(oldVersion, "")+" UNION ALL "+s.stagedAs(newVersion, "")), s.staged, undecided)) + ";\n" + s.selectReplacements()
}

// selectReplacements selects a deleted row together with the row that took its key. Neither can be undone alone.
func (s *step) selectReplacements() string {
	if s.key == nil || !s.Has(plan.Insert) || !s.Has(plan.Delete) {
		return ""
	}
	key := commas(each(s.columns(s.key.child.covers), func(c column) string { return "coalesce(old" + c.slot + ", new" + c.slot + ")" })...)
	return fmt.Sprintf(`UPDATE %[1]s SET selected = true WHERE n IN (SELECT n FROM (
    SELECT n, selected, pg_catalog.bool_or(selected) OVER (PARTITION BY %[2]s) AS wanted FROM %[1]s WHERE action <> 'u') s
    WHERE wanted AND NOT selected);
`, s.staged, key)
}

// selectRelated selects the rows that depend on the selected ones, and then the parents that all of them need.
func (all steps) selectRelated() string {
	selected := "selected AND refusal::pg_catalog.text IS DISTINCT FROM " + undecided + "::pg_catalog.text"
	var down, up string
	for _, l := range all.links() {
		add := func(s *step, alias, parents, children string) string {
			return fmt.Sprintf("UPDATE %s SET selected = true WHERE n IN (SELECT %s.n FROM %s p JOIN %s c ON %s);\n"+
				"IF FOUND THEN everpage_again := true; %[6]sANALYZE %[1]s (selected); END IF;\n",
				s.staged, alias, parents, children, l.compare("p", "c", l.operators), s.selectReplacements())
		}
		for _, v := range []version{oldVersion, newVersion} {
			down += add(l.from, "c", l.to.stagedKeys(l.parent, v, selected), l.from.stagedKeys(l.child, v, "NOT selected"))
		}
		up += add(l.to, "p", l.to.stagedKeys(l.parent, oldVersion, allOf("NOT selected", l.to.lostKey(l.parent))),
			l.from.stagedKeys(l.child, oldVersion, allOf(selected, l.from.lostKey(l.child))))
	}
	return withoutNestedLoops(untilStable(down) + untilStable(up))
}

package apply

import (
	"fmt"

	"everpage/cmd/internal/session"
)

// This file keeps the program's time linear in its rows. A join becomes quadratic if the planner expects one row on the
// outer side of a nested loop, and scans the inner side for each of many. After an accident, the statistics often cause
// that. But nested loops cannot simply be turned off, since a small undo must not scan a large table. So each join
// follows one of these rules:
//
//   - On a row's number or TID: the temporary table has an index, so that any plan is linear (step.createIndexes).
//   - On a key, with a table of the user: nested loops are allowed only if that is believed to be large
//     (step.tunedForJoin). An expression cannot change settings. It uses a left join, whose nested loop has the undo's
//     rows on the outer side.
//   - On a key, between temporary tables: there are none (withoutNestedLoops).
//
// The second rule relies on the planner, which therefore must not underestimate the undo's own rows. Temporary tables
// are analyzed, and conditions on their values are hidden from it.
//
// Nor may a join be repeated for each link of a chain of rows. graph.go follows those.

const (
	// fewRows is the size of a step below which even a bad plan is cheaper than the precautions.
	fewRows = 100
	// scannedPerLookup is about how many rows a scan reads in the time of one lookup in an index.
	scannedPerLookup = 4
)

// createIndexes creates an index on each of some columns of a temporary table.
func (s *step) createIndexes(table string, columns ...string) (sql string) {
	if s.Rows < fewRows {
		return ""
	}
	for _, column := range columns {
		sql += fmt.Sprintf("CREATE INDEX ON %s (%s);\n", table, column)
	}
	return sql
}

// tunedForJoin is for statements that join the step's rows with one table or subquery. It asks the planner for the size of
// that. If the estimate is small, the table is small or its statistics are stale, and one scan is right either way. If it
// is large, the planner sees the true cost of a quadratic plan.
func (s *step) tunedForJoin(from, statements string) string {
	if s.Rows < fewRows {
		return statements
	}
	return fmt.Sprintf(`DECLARE everpage_estimate pg_catalog.json;
BEGIN
    EXECUTE %s INTO everpage_estimate;
    IF pg_catalog.json_extract_path_text(everpage_estimate, '0', 'Plan', 'Plan Rows')::numeric OPERATOR(pg_catalog.<) %d THEN
        SET LOCAL enable_nestloop = off;
    END IF;
END;
%sSET LOCAL enable_nestloop = on;
`, session.Literal("EXPLAIN (FORMAT JSON) SELECT FROM "+from+" t"), scannedPerLookup*s.Rows, statements)
}

// tunedForMatching is tunedForJoin for statements that look for the staged rows in their table. Without a key, they scan
// it anyway.
func (s *step) tunedForMatching(statements string) string {
	if !s.hasKey() {
		return withoutNestedLoops(statements)
	}
	return s.tunedForJoin(s.dest.fromItem, statements)
}

// withoutNestedLoops is for statements that have no use for an index.
func withoutNestedLoops(statements string) string {
	if statements == "" {
		return ""
	}
	return "SET LOCAL enable_nestloop = off;\n" + statements + "SET LOCAL enable_nestloop = on;\n"
}

// hiddenFromPlanner makes the planner assume that half of the rows meet a condition. Lacking statistics, it would
// otherwise expect one in 200 for each comparison.
func hiddenFromPlanner(condition string) string { return "coalesce(" + condition + ", false)" }

// unmatched is a subquery for the planned rows c that no planned row p matches. For NOT EXISTS, the planner would expect
// a single one.
func unmatched(c, p, match string) string {
	return fmt.Sprintf("(SELECT c.* FROM %s c LEFT JOIN %s p ON %s WHERE %s OFFSET 0)", c, p, match, hiddenFromPlanner("p.n IS NULL"))
}

func (k *constraint) isPlainEquality() bool { return k.usesDefaultEquality && !k.nullsNotDistinct }

// collisions is a FROM clause for the rows a and t that the index of a constraint does not allow together. t is a
// subquery on the indexed table. Unless the comparison is a plain equality, only that index can avoid trying all pairs.
func (k *constraint) collisions(a, t string) string {
	match := k.keysMatch("t", "a")
	if k.isPlainEquality() {
		return fmt.Sprintf("%s a JOIN %s t ON %s", a, t, match)
	}
	return fmt.Sprintf("%s a CROSS JOIN LATERAL (SELECT * FROM %s t WHERE %s OFFSET 0) t", a, t, match)
}

// tunedForCollisions is tunedForJoin for statements with collisions. The second form of those needs its nested loops.
func (s *step) tunedForCollisions(k *constraint, statements string) string {
	if k.isPlainEquality() {
		return s.tunedForJoin(k.child.currentKeys(), statements)
	}
	return statements
}

// findsRows is EXISTS for a join that usually finds nothing. For EXISTS the planner counts on an early match, and may
// choose a nested loop that takes quadratic time without one.
func findsRows(query string) string {
	return "(SELECT pg_catalog.count(*) > 0 FROM (" + query + ") q)"
}

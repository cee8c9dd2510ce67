package apply

import (
	"fmt"
	"strings"
)

// This file finds the staged rows that can be reached from some others, in time linear in the edges between them. A join
// that is repeated until it finds no more would instead read all rows again for each link of a chain.
//
// A row is named by its step and its number n. An edge leads from one row to another, as from a parent to its child. Its
// rule is a number that the caller gives to one kind of edges, and its writer a transaction to blame, or NULL.
//
// The statements come in this order: createEdges, addEdges for each rule, indexEdges, and then followEdges any number of
// times.

const (
	edgesTable   = "pg_temp.everpage_edges"
	reachedTable = "pg_temp.everpage_reached"

	createEdges = "CREATE TEMPORARY TABLE " + edgesTable +
		" (rule int, from_step int, step int, from_n bigint, n bigint, writer pg_catalog.xid) ON COMMIT DROP;\n"
	indexEdges = "CREATE INDEX ON " + edgesTable + " (from_step, from_n);\n"
	dropEdges  = "DROP TABLE " + edgesTable + ";\n"
)

// addEdges adds edges from rows of one step to rows of another. The query returns their two numbers, and optionally a writer.
func addEdges(rule int, from, to *step, query string) string {
	return fmt.Sprintf("INSERT INTO %s SELECT %d, %d, %d, * FROM (%s) edge;\n", edgesTable, rule, from.id, to.id, query)
}

// followEdges runs statements while reachedTable has each edge that can be reached from the starting rows. start returns a
// query for the numbers of those in one step.
//
// The lateral subqueries, and the ban on scans, make each row cost one lookup whatever the planner estimates.
func (all steps) followEdges(start func(*step) string, statements string) string {
	var starts []string
	for _, s := range all {
		starts = append(starts, fmt.Sprintf("SELECT %d, n FROM (%s) s", s.id, start(s)))
	}
	const outgoing = "visited v, LATERAL (SELECT * FROM " + edgesTable + " WHERE from_step = v.step AND from_n = v.n OFFSET 0) e"
	return fmt.Sprintf(`SET LOCAL enable_seqscan = off;
CREATE TEMPORARY TABLE %[1]s AS
    WITH RECURSIVE visited (step, n) AS ((%[2]s) UNION SELECT e.step, e.n FROM %[3]s)
    SELECT e.rule, e.step, e.n, e.writer FROM %[3]s;
SET LOCAL enable_seqscan = on;
CREATE INDEX ON %[1]s (step);
ANALYZE %[1]s;
%[4]sDROP TABLE %[1]s;
`, reachedTable, strings.Join(starts, " UNION ALL "), outgoing, statements)
}

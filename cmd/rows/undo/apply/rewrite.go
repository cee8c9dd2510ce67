package apply

import (
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
)

// The program tells by the xmin of a row whether another transaction has written it. Restoring a column may rewrite its
// table, which gives all rows the program's own xmin. This file saves what the xmins told before that: for each table,
// whether any row was newer than the plan, and for each staged row, whether it had the expected xmin.
//
// The staged column untouched is that xmin: the one of the row's last version in the history. A row with any other counts
// as written by another transaction.

// saveFilenodes locks the tables that get columns back, and enters each table or partition into filesTable: its file, by
// which a rewrite shows, and whether it has rows that are newer than the plan.
func (p *Program) saveFilenodes() string {
	var oids []string
	for _, o := range p.plan.Outline.Objects.Destroyed {
		// For a column, o.Column is its attnum, and o.OID that of its table.
		if o.Column != 0 && slices.Contains(p.schedule.Restored, o.Label) {
			oids = append(oids, formatOID(o.OID))
		}
	}
	for _, s := range p.steps {
		if !s.createsTable() && len(s.dest.columns) > len(s.destBeforeDDL.columns) {
			oids = append(oids, s.destBeforeDDL.oid)
		}
	}
	if len(oids) == 0 {
		return ""
	}
	insert := "INSERT INTO " + filesTable + " SELECT tableoid, pg_catalog.pg_relation_filenode(tableoid), pg_catalog.bool_or" + p.historyEnd.isNewer("xmin") + " FROM "
	return fmt.Sprintf(`FOR everpage_name IN SELECT oid::regclass FROM pg_class WHERE oid = ANY ('{%s}') AND relkind IN ('r', 'p') ORDER BY oid LOOP
    EXECUTE pg_catalog.concat('LOCK TABLE ', everpage_name);
    EXECUTE pg_catalog.concat(%s, everpage_name, ' GROUP BY 1');
END LOOP;
`, commas(oids...), session.Literal(insert))
}

// rewrittenTables is a query for the tables and partitions that the program has rewritten so far.
const rewrittenTables = "SELECT rel FROM " + filesTable + " WHERE filenode <> pg_catalog.pg_relation_filenode(rel)"

// rewriteHidesNewerRows tests whether the program has rewritten a table that had rows newer than the plan.
func rewriteHidesNewerRows(d side) string {
	return fmt.Sprintf("EXISTS (%s AND newer AND '%s'::pg_catalog.oid IN (rel, pg_catalog.pg_partition_root(rel)::pg_catalog.oid))", rewrittenTables, d.rootOID)
}

// carryXminsOverRewrite returns statements to run before and after the table gets its dropped columns back. The first
// copy the key and xmin of each row. The second set untouched to a row's new xmin if its old one was the expected one.
//
// Only a generated column or one of a constrained domain causes a rewrite. That matters to a step that updates or deletes
// rows. Their TIDs change too, so only a key that the table has before can connect the two xmins. Without one, the rows
// count as written by others, which may cause needless conflicts but overwrites nothing.
func (s *step) carryXminsOverRewrite() (before, after string) {
	added := func(c column) bool {
		return !slices.ContainsFunc(s.destBeforeDDL.columns, func(f column) bool { return f.name == c.name && f.typ == c.typ })
	}
	// Any type that is not built in may be such a domain.
	rewrites := slices.ContainsFunc(s.columns(added), func(c column) bool { return c.userType || c.generated })
	if !rewrites || !s.writesExistingRows() || !s.hasKey() || slices.ContainsFunc(s.rowKeyColumns(), added) {
		return "", ""
	}
	versions := fmt.Sprintf("pg_temp.everpage_versions_%d", s.id)
	before = fmt.Sprintf("LOCK TABLE %[1]s;\nCREATE TEMPORARY TABLE %[2]s ON COMMIT DROP AS SELECT %[3]s, xmin AS everpage_xmin FROM %[1]s;\nANALYZE %[2]s;\n",
		s.destBeforeDDL.fromItem, versions, commas(each(s.rowKeyColumns(), column.quoted)...))
	after = fmt.Sprintf(`UPDATE %[1]s s SET untouched = t.xmin FROM %[2]s t WHERE s.action <> 'i' AND s.refusal IS NULL AND %[3]s
    AND t.xmin <> s.untouched AND EXISTS (SELECT FROM %[4]s t WHERE %[3]s AND t.everpage_xmin = s.untouched);
`, s.staged, s.dest.fromItem, s.sameKey(field("s.new")), versions)
	return before, withoutNestedLoops(after)
}

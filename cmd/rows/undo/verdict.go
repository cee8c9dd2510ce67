package undo

import (
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
)

// This file generates the statements that judge a matched row: it has returned, is merged, or is in conflict.

// markReturned finds the deleted rows that the table has again, with the same values. In the table that lost it, an equal
// row without a key is only a duplicate.
func (s *step) markReturned() (sql string) {
	if !s.has(insertRow) {
		return ""
	}
	wanted, pairs := "s.action = 'i'", ""
	if s.key != nil {
		known := s.columns(func(c column) bool { return (c.old >= 0 || c.touched) && !c.generated })
		equal := each(known, func(c column) string { return printed(c) + " IS NOT DISTINCT FROM s.old" + c.slot })
		// coalesce keeps the planner from multiplying the selectivities down to one row.
		pairs = fmt.Sprintf("%s s JOIN %s t ON %s", s.staged, s.now.from, allOf(wanted, s.sameKey(field("s.old")), "coalesce("+allOf(equal...)+", false)"))
	} else if s.succeeds() {
		pairs = s.pairEqual(wanted, column.stable, field("s.old"))
	} else if s.owner.selected != nil && len(s.columns(s.referenced)) > 0 {
		pairs = s.pairEqual(wanted+" AND NOT s.selected", column.stable, field("s.old"))
	}
	if pairs != "" {
		sql = fmt.Sprintf("UPDATE %s SET action = 'k' WHERE n IN (SELECT s.n FROM %s WHERE %s);\n", s.plan, pairs,
			notExists(s.plan+" p", "p.action <> 'i' AND p.rel = t.tableoid AND p.tid = t.ctid"))
	}
	return sql + "DELETE FROM " + s.plan + " WHERE action = 'i' AND NOT selected;\n"
}

// rejectUpdated makes conflicts of the rows that other transactions wrote, unless they can be merged. A dropped column
// is filled whatever was written to the others.
func (s *step) rejectUpdated(merge bool) string {
	reverted := s.columns(column.reverted)
	filled, updated := s.columns(func(c column) bool { return c.reverted() && c.filled }), s.columns(func(c column) bool { return c.touched && !c.filled })
	revertsAny := func(columns []column) string { return anyOf(each(columns, field("revert"))...) }
	overwritten := func(c column) string {
		if !c.reverted() {
			return ""
		}
		return allOf(changed(c), "NOT revert"+c.slot)
	}
	intact := allOf("same", "stuck IS NULL", "NOT "+anyOf(each(reverted, overwritten)...),
		anyOf("untouched", "action = 'u' AND NOT "+anyOf(each(updated, changed)...)))
	names := textArray(each(s.columns(func(c column) bool { return !c.generated }), func(c column) string {
		return fmt.Sprintf("CASE WHEN %s THEN %s END", anyOf(overwritten(c), marked("stuck", c)), session.Literal(c.name))
	}))
	merged := "false"
	if merge {
		// Deleting a row would lose what a later update put into a column that was added since.
		added := slices.ContainsFunc(s.now.columns, func(c column) bool { return c.new < 0 && !c.generated && !c.restored })
		merged = fmt.Sprintf("CASE action WHEN 'i' THEN true WHEN 'd' THEN same AND stuck IS NULL AND %t ELSE %s END", !added, revertsAny(reverted))
	}
	const message = "coalesce('a later transaction overwrote '::pg_catalog.text || nullif(pg_catalog.array_to_string(unreverted, ', '), ''), " +
		"'a later transaction updated the row')"
	sql := fmt.Sprintf(`WITH later AS (
    INSERT INTO %[1]s SELECT %[2]d, n, %[3]s, %[8]s, writer, unreverted
    FROM (SELECT *, pg_catalog.array_remove(%[4]s, NULL) AS unreverted FROM %[6]s s WHERE action <> 'k' AND NOT %[5]s) s RETURNING n, merged)
DELETE FROM %[6]s p USING later WHERE p.n = later.n AND NOT merged AND NOT (action = 'u' AND %[7]s);
IF FOUND THEN ANALYZE %[6]s (n, action, rel, tid); END IF;
`, conflictsTable, s.id, merged, names, intact, s.plan, revertsAny(filled), codeUpdated.with(message))
	if len(filled) > 0 && len(updated) > 0 {
		keep := each(updated, func(c column) string { return fmt.Sprintf("revert%s = false, after%[1]s = %s", c.slot, printed(c)) })
		sql += fmt.Sprintf("UPDATE %s p SET %s FROM %s t WHERE t.tableoid = p.rel AND t.ctid = p.tid\n    AND p.n IN (SELECT c.n FROM %s c WHERE c.step = %d AND NOT c.merged);\n",
			s.plan, commas(keep...), s.now.from, conflictsTable, s.id)
	}
	return sql + fmt.Sprintf("DELETE FROM %s WHERE action = 'u' AND NOT %s;\n", s.plan, revertsAny(reverted))
}

// rejectCoupled makes conflicts of all inserts and deletes of a coupled batch, unless the plan has all of them.
func (s *step) rejectCoupled() string {
	if !s.coupled || s.actions[deleteRow]+s.vanished == 0 {
		return ""
	}
	return fmt.Sprintf("IF (SELECT pg_catalog.count(*) FROM %s WHERE action IN ('i', 'd')) < %d THEN\n%sEND IF;\n",
		s.plan, s.actions[insertRow]+s.actions[deleteRow]+s.vanished, s.reject(coupledReason, selectUnblamed+s.plan+" c WHERE action IN ('i', 'd', 'k')"))
}

// rejectReplacements keeps a row that took the key of one which cannot return. Applications also update rows by deleting
// and inserting them, and would otherwise be left with neither version.
func (s *step) rejectReplacements() string {
	if s.key == nil || !s.has(insertRow) || !s.has(deleteRow) {
		return ""
	}
	key := func(prefix string) string { return commas(each(s.columns(s.key.child.covers), field(prefix))...) }
	vacant := fmt.Sprintf("SELECT %s FROM %s WHERE action = 'i' AND selected EXCEPT SELECT %s FROM %s WHERE action <> 'd'",
		key("old"), s.staged, key("after"), s.plan)
	return s.reject(reason{codeReusedKey, "it took the key of a row that is in conflict"},
		fmt.Sprintf("%s%s c WHERE action = 'd' AND (%s) IN (%s)", selectUnblamed, s.staged, key("new"), vacant))
}

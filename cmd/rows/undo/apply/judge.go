package apply

import (
	"fmt"

	"everpage/cmd/rows/undo/plan"
)

// This file decides which planned rows are written. findConflicts first judges each row by itself: it may be missing,
// back already, or written by others (merge.go). It then checks the remaining rows together (constraint.go).

// markAlreadyBack finds the deleted rows that the table has again, with the same values, or as a version that the
// history has traced from such a return. For an equal row without a key in the table that lost it, see duplicates.go.
//
// Such a row gets the action 'k', and the version of its counterpart t (see reliesOnHistory). That must not be a
// row p that the undo updates or deletes. Without a key, equal rows count in two cases: in a successor of the table, and
// for unselected rows that may be parents. Unselected rows that are not back leave the plan, since they are never
// inserted.
func (s *step) markAlreadyBack() (sql string) {
	if !s.Has(plan.Insert) {
		return ""
	}
	wanted, pairs := "s.action = 'i'", ""
	if s.hasKey() {
		known := s.columns(func(c column) bool { return (c.hasOldValues() || c.updated) && !c.generated })
		equal := each(known, func(c column) string { return currentText(c) + " IS NOT DISTINCT FROM s.old" + c.slot })
		back := anyOf(allOf(equal...), s.hasExpectedXmin())
		pairs = fmt.Sprintf("%s s JOIN %s t ON %s", s.staged, s.dest.fromItem, allOf(wanted, s.sameKey(field("s.old")), hiddenFromPlanner(back)))
	} else if s.isSuccessorTable() {
		pairs = s.pairEqual(wanted, column.storedThroughout, field("s.old"))
	} else if s.program.plan.HasTableFilter() && len(s.columns(s.isReferencedKey)) > 0 {
		pairs = s.pairEqual(wanted+" AND NOT s.selected", column.storedThroughout, field("s.old"))
	}
	if pairs != "" {
		sql = fmt.Sprintf(`UPDATE %s k SET action = 'k', version = b.version
    FROM (SELECT s.n, t.xmin FROM %s WHERE %s OFFSET 0) b (n, version) WHERE k.n = b.n;
`, s.planned, pairs,
			notExists(s.planned+" p", "p.action <> 'i' AND p.rel = t.tableoid AND p.tid = t.ctid"))
		sql = s.tunedForMatching(sql)
	}
	return sql + "DELETE FROM " + s.planned + " WHERE action = 'i' AND NOT selected;\n"
}

// rejectCoupled makes conflicts of all inserts and deletes of a coupled batch, unless the plan has all of them. In such
// a batch any deleted row may live on as any inserted one, so undoing only some could lose or duplicate rows.
func (s *step) rejectCoupled() string {
	// VanishedInserts are rows that others wrote, and are not staged. Any such row leaves the plan incomplete.
	if !s.HasUntracedKeyChanges || s.Actions[plan.Delete]+s.VanishedInserts == 0 {
		return ""
	}
	return fmt.Sprintf("IF (SELECT pg_catalog.count(*) FROM %s WHERE action IN ('i', 'd')) < %d THEN\n%sEND IF;\n",
		s.planned, s.Actions[plan.Insert]+s.Actions[plan.Delete]+s.VanishedInserts, s.reject(coupledReason, selectWithoutWriter+s.planned+" c WHERE action IN ('i', 'd', 'k')"))
}

// rejectReplacements keeps a row that took the key of one which cannot return. Applications also update rows by deleting
// and inserting them, and would otherwise be left with neither version.
//
// The vacant keys are those of selected deleted rows that no planned row will have. A deletion of such a key is
// rejected.
func (s *step) rejectReplacements() string {
	if !s.mayHaveReplacements() {
		return ""
	}
	vacant := fmt.Sprintf("SELECT %s FROM %s WHERE action = 'i' AND selected EXCEPT SELECT %s FROM %s WHERE action <> 'd'",
		s.keyFields("old"), s.staged, s.keyFields("after"), s.planned)
	return s.reject(replacementReason,
		fmt.Sprintf("%s%s c WHERE action = 'd' AND (%s) IN (%s)", selectWithoutWriter, s.staged, s.keyFields("new"), vacant))
}

// mayHaveReplacements reports whether a row that the transactions inserted can have the key of one that they deleted.
func (s *step) mayHaveReplacements() bool {
	return s.hasKey() && s.Has(plan.Insert) && s.Has(plan.Delete)
}

// keyFields lists the texts of the step's key in a temporary table, such as "old1, old2".
func (s *step) keyFields(prefix string) string {
	return commas(each(s.rowKeyColumns(), field(prefix))...)
}

// findConflicts leaves one entry in conflictsTable for each row that is merged or in conflict. If several checks have
// listed a row, a conflict replaces a merge, and only one conflict stays.
func (p *Program) findConflicts(how merging) string {
	judge := p.steps.forStaged(func(s *step) string { return s.judge(how) })
	judge += p.rejectMismatchedMigrationRecords()
	return stageTenures(p.formerForeignKeys) + judge + p.steps.rejectAllViolations() + fmt.Sprintf(`ANALYZE %[1]s;
DELETE FROM %[1]s m WHERE EXISTS (SELECT FROM %[1]s c WHERE c.step = m.step AND c.n = m.n AND NOT c.merged AND (m.merged OR c.ctid > m.ctid));
`, conflictsTable) + p.narrowLargeObjects()
}

// partlyMerged tests an entry of conflictsTable.
const partlyMerged = "merged AND pg_catalog.cardinality(unreverted) > 0"

// judge makes conflicts of the selected rows that match has not found, or that other transactions wrote.
func (s *step) judge(how merging) string {
	return fmt.Sprintf(`IF (SELECT pg_catalog.count(*) FROM %[1]s WHERE selected) <> (SELECT pg_catalog.count(*) FROM %[2]s WHERE selected) THEN
    INSERT INTO %[3]s SELECT %[4]d, n, false, coalesce(refusal, %[5]s), nullif(writer, '0') FROM %[2]s s
    WHERE selected AND NOT EXISTS (SELECT FROM %[1]s p WHERE p.n = s.n);
END IF;
`, s.planned, s.staged, conflictsTable, s.id, s.goneReason().sql()) + s.markAlreadyBack() + s.rejectDuplicates() + s.rejectUpdated(how) + s.rejectUnseen()
}

// reject makes conflicts of the planned rows whose numbers a query returns, each with the transaction to blame. An
// unselected row leaves the plan without being listed. If any row leaves, everpage_again makes the search go on.
func (s *step) reject(why reason, query string) string {
	return fmt.Sprintf(`WITH violation (n, writer) AS (%s),
    removed AS (DELETE FROM %s p USING violation v WHERE p.n = v.n RETURNING p.n, p.selected, v.writer),
    listed AS (INSERT INTO %s SELECT %d, n, false, %s, writer FROM removed WHERE selected)
SELECT pg_catalog.count(*) > 0 OR everpage_again INTO everpage_again FROM removed;
`, query, s.planned, conflictsTable, s.id, why.sql())
}

// selectWithoutWriter begins a query for reject that blames no transaction for the rows c.
const selectWithoutWriter = "SELECT c.n, NULL::pg_catalog.xid FROM "

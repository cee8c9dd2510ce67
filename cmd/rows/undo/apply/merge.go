package apply

import (
	"fmt"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/life/rowlife"
)

// This file judges the planned rows that other transactions wrote too. Each gets an entry in conflictsTable, as merged
// or as a conflict, with the names of the columns that are not reverted. It goes by what match.go has found:
//
//   - A column is overwritten if the transactions changed it and another wrote it afterwards.
//   - It is stuck if another wrote it between two of them, so that only the later change can be reverted.
//   - It is contested if the transactions changed it in any row of the table, and another then changed it in this one.
//     Stamps and counters are exempt.
//
// A row with a contested column is never merged. The later update may have assigned all damaged columns, some of them
// the values that they had, and reverting those would alter it. For example, the transactions set a, b and updated_at:
//
//	the later update changed   a merge
//	c, updated_at              reverts a and b, and lists updated_at as unreverted
//	b, updated_at              leaves the row in conflict, even if the transactions changed only a in this row
//
// A dropped column is filled whatever was written to the others, even in a row that is in conflict.
//
// In the SQL, s is the planned row. untouched says that nobody else wrote it. same is false for a row to delete that no
// longer has all its new values, and stuck is NULL unless a column is stuck.

// merging says which of the rows that other transactions wrote are merged. The others are conflicts.
type merging int

const (
	mergeNone      merging = iota
	mergeWholeRows         // those in which only stamps stay unreverted
	mergeAll               // also those that are reverted in part
)

func (o *Options) merging() merging {
	switch {
	case !o.Merge:
		return mergeNone
	case o.WholeRows:
		return mergeWholeRows
	}
	return mergeAll
}

// guardsMerge reports whether a later change of the column keeps its row from being merged.
func (c column) guardsMerge() bool {
	return c.damaged && c.storedThroughout() && c.stamp == rowlife.NoStamp && !c.isCounter
}

// editedNames is an array of the names of the contested columns in staged row s, or NULL if it has no later change.
func (s *step) editedNames() string {
	isEdited := func(c column) string { return hasColumnBit("edited", c) }
	return "CASE WHEN s.edited IS NOT NULL THEN " + namesWhere(s.columns(column.guardsMerge), isEdited) + " END"
}

// contestedNames is editedNames for a pair of s and t. With TrustKeys, a version that the history has not shown may be
// merged too, so there the values are compared.
func (s *step) contestedNames() string {
	if !s.program.plan.Options.TrustKeys {
		return s.editedNames()
	}
	isEdited := func(c column) string { return anyOf(hasColumnBit("edited", c), "NOT ("+stillHasNewValue(c)+")") }
	return fmt.Sprintf("CASE WHEN %s THEN %s ELSE %s END", s.hasExpectedXmin(), s.editedNames(), namesWhere(s.columns(column.guardsMerge), isEdited))
}

// restatedNames is an array of the names of the columns in a pair of s and t that count as written, although their values
// have stayed. It is NULL if no column was written.
func (s *step) restatedNames() string {
	isRestated := func(c column) string {
		return allOf(hasColumnBit("written", c), "NOT "+hasColumnBit("edited", c), stillHasNewValue(c))
	}
	updated := s.columns(func(c column) bool { return c.updated && !c.restoredByDDL })
	return "CASE WHEN s.written IS NOT NULL THEN " + namesWhere(updated, isRestated) + " END"
}

// namesWhere is an array of the names of those columns for which a test holds.
func namesWhere(columns []column, test func(column) string) string {
	names := each(columns, func(c column) string {
		return fmt.Sprintf("CASE WHEN %s THEN %s END", test(c), session.Literal(c.name))
	})
	return "pg_catalog.array_remove(" + textArray(names) + ", NULL)"
}

// rejectUpdated makes conflicts of the rows that other transactions wrote, unless they can be merged. It also removes the
// updates that have nothing left to revert.
func (s *step) rejectUpdated(how merging) string {
	const changed = "ARRAY(SELECT c FROM pg_catalog.unnest(unreverted) c WHERE pg_catalog.array_position(restated, c) IS NULL)"
	const message = "coalesce('a later transaction overwrote '::pg_catalog.text || nullif(pg_catalog.array_to_string(" + changed + ", ', '), ''), " +
		"'a later transaction updated the row')"
	filled := s.columns(func(c column) bool { return c.revertible() && c.replacesDropped })
	updated := s.columns(func(c column) bool { return c.updated && !c.replacesDropped })
	merged := "false"
	switch how {
	case mergeWholeRows:
		merged = allOf(s.mergeable(), s.keepsOnlyStamps())
	case mergeAll:
		merged = s.mergeable()
	}
	written := fmt.Sprintf("SELECT *, %s AS unreverted FROM %s s WHERE "+isNotAlreadyBack+" AND NOT %s", s.unrevertedNames(), s.planned, s.intact(updated))
	list := fmt.Sprintf("INSERT INTO %s SELECT %d, n, %s, %s, writer, unreverted\n    FROM (%s) s",
		conflictsTable, s.id, merged, codeUpdated.withMessage(message), written)
	sql := fmt.Sprintf(`WITH later AS (%[1]s RETURNING n, merged)
DELETE FROM %[2]s p USING later WHERE p.n = later.n AND NOT merged AND NOT (action = 'u' AND %[3]s);
IF FOUND THEN ANALYZE %[2]s (n, action, rel, tid); END IF;
`, list, s.planned, revertsAny(filled))
	if len(filled) > 0 && len(updated) > 0 {
		sql += s.onlyFill(updated)
	}
	return sql + fmt.Sprintf("DELETE FROM %s WHERE action = 'u' AND NOT %s;\n", s.planned, revertsAny(s.columns(column.revertible)))
}

// intact tests whether a planned row needs no merge: all its changes can be reverted, and either nobody else wrote it, or
// it is only filled. updated are the changed columns that are not filled.
func (s *step) intact(updated []column) string {
	noneOverwritten := "NOT " + anyOf(each(s.columns(column.revertible), overwritten)...)
	onlyFilled := "action = 'u' AND NOT " + anyOf(each(updated, wasChanged)...)
	return allOf("same", "stuck IS NULL", noneOverwritten, anyOf("untouched", onlyFilled))
}

// mergeable tests whether a row that is not intact can be merged. It must have no contested column. Apart from that:
//
//   - A returning row always can.
//   - A row to delete can if the others left no value in it. That is unknown if the table has a newer column.
//   - An update can if it reverts at least one column.
func (s *step) mergeable() string {
	added := s.anyColumn(func(c column) bool { return !c.hasNewValues() && !c.generated && !c.restoredByDDL })
	byAction := fmt.Sprintf("CASE action WHEN 'i' THEN true WHEN 'd' THEN same AND stuck IS NULL AND %t ELSE %s END",
		!added, revertsAny(s.columns(column.revertible)))
	return allOf("coalesce(pg_catalog.cardinality(contested), 0) = 0", byAction)
}

// keepsOnlyStamps tests whether all unreverted columns of a row have the name of a stamp. The later update has set those
// as it would have without the transactions, so nothing of them remains.
func (s *step) keepsOnlyStamps() string {
	stamps := s.columns(func(c column) bool { return c.stamp.IsNamed() })
	names := each(stamps, func(c column) string { return session.Literal(c.name) })
	return "unreverted OPERATOR(pg_catalog.<@) " + textArray(names)
}

// unrevertedNames is an array of the names of a planned row's columns that are overwritten, stuck or contested.
func (s *step) unrevertedNames() string {
	return namesWhere(s.columns(func(c column) bool { return !c.generated }), func(c column) string {
		contested := ""
		if c.guardsMerge() {
			contested = session.Literal(c.name) + " = ANY (contested)"
		}
		return anyOf(overwritten(c), hasColumnBit("stuck", c), contested)
	})
}

// onlyFill makes the rows in conflict that are still planned keep the present values of some columns.
func (s *step) onlyFill(kept []column) string {
	set := each(kept, func(c column) string { return fmt.Sprintf("revert%s = false, after%[1]s = %s", c.slot, currentText(c)) })
	return fmt.Sprintf(`UPDATE %s p SET %s FROM %s t WHERE t.tableoid = p.rel AND t.ctid = p.tid
    AND p.n IN (SELECT c.n FROM %s c WHERE c.step = %d AND NOT c.merged);
`, s.planned, commas(set...), s.dest.fromItem, conflictsTable, s.id)
}

// overwritten tests a column of planned row s. It is empty for a column that no row reverts.
func overwritten(c column) string {
	if !c.revertible() {
		return ""
	}
	return allOf(wasChanged(c), "NOT revert"+c.slot)
}

func revertsAny(columns []column) string { return anyOf(each(columns, field("revert"))...) }

package apply

import (
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/undo/plan"
)

// This file checks the planned rows against the constraints that do not depend on the table's other rows. The old rows
// met those of their time, but a constraint may be newer, and the rows may be from different times. Rejecting one row
// cannot make another fail these checks, so they run once, before the search in constraint.go.

// rejectMisfits makes conflicts of the rows that violate such a constraint.
func (s *step) rejectMisfits() string {
	sql := s.rejectNulls()
	for _, k := range s.dest.checks {
		sql += s.rejectByCheck(k)
	}
	for _, k := range s.dest.constraints {
		sql += s.rejectDuplicatesWithinUndo(k)
	}
	return sql
}

// rejectNulls checks NOT NULL. A returning row that has no value for a new column passes if that has a default.
func (s *step) rejectNulls() string {
	var cases []string
	for _, c := range s.columns(func(c column) bool { return c.notNull && !c.generated && (c.updated || s.Has(plan.Insert)) }) {
		checked := "action IN ('u', 'i')"
		if !c.hasValueToInsert() && c.hasDefault {
			checked = "action = 'u'"
		}
		why := misfitReason("column " + c.quoted() + " is NOT NULL now")
		cases = append(cases, fmt.Sprintf("WHEN after%s IS NULL AND %s THEN %s", c.slot, checked, why.sql()))
	}
	if len(cases) == 0 {
		return ""
	}
	firstReason := "CASE " + strings.Join(cases, " ") + " END"
	return fmt.Sprintf(`WITH removed AS (DELETE FROM %[1]s WHERE %[2]s IS NOT NULL RETURNING n, %[2]s AS reason)
INSERT INTO %[3]s (step, n, merged, reason) SELECT %[4]d, n, false, reason FROM removed;
`, s.planned, firstReason, conflictsTable, s.id)
}

// rejectByCheck evaluates a check constraint, whose side selects the rows that violate it. One that reads a generated
// value or a default is left to PostgreSQL, and fails the whole undo. For those that exempt old rows, see suspend.go.
func (s *step) rejectByCheck(k *constraint) string {
	known := s.columns(func(c column) bool {
		return k.child.usesColumn(c) && !c.generated && (c.hasValueToInsert() || !s.Has(plan.Insert))
	})
	readsUnknownValue := len(known) != len(k.child.columns)
	if !s.addsKeys(k.child) || k.exemptsOldRows || readsUnknownValue {
		return ""
	}
	return s.reject(misfitReason(k.name), selectWithoutWriter+s.keysAfterUndo(k.child)+" c")
}

// rejectDuplicatesWithinUndo makes conflicts of all planned rows that would have the same key in a unique index. That
// cannot happen to rows that were in that index together, and cannot be foreseen if the key includes a default. The
// index must use the default equality, since PARTITION BY compares with that.
func (s *step) rejectDuplicatesWithinUndo(k *constraint) string {
	p := s.program.plan
	// The rows were in the index together if the table had a key then, and a single transaction without DDL changed
	// them.
	coexisted := k == s.key && len(s.Table.Key) > 0 && len(p.Outline.Set.Transactions) == 1 && !p.RanDDL
	defaulted := slices.ContainsFunc(s.columns(k.child.usesColumn), func(c column) bool { return !c.hasOldValues() && c.initialValue == nil })
	if !k.usesDefaultEquality || !s.addsKeys(k.child) || coexisted || defaulted {
		return ""
	}
	var keys []string
	for i, collation := range k.collations {
		keys = append(keys, fmt.Sprintf("k%d%s", i, collation))
	}
	claims := fmt.Sprintf("SELECT n, pg_catalog.count(*) OVER (PARTITION BY %s) AS claims FROM %s a", commas(keys...), s.keysAfterUndo(k.child))
	if !k.nullsNotDistinct {
		claims += " WHERE pg_catalog.num_nulls(" + k.child.keyNames("a") + ") = 0"
	}
	why := reason{codeDuplicate, "another row of the undo has the same key in index " + k.name}
	return s.reject(why, selectWithoutWriter+"("+claims+") c WHERE claims > 1")
}

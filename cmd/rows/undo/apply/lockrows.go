package apply

import (
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
)

// This file locks the rows that the undo writes, and the parents that those will refer to. It never waits: a busy row
// ends the attempt (attempt.go).

// lockedExclusively tests whether no other session can write or lock the rows of a table.
func (all steps) lockedExclusively(oid string) string {
	if slices.ContainsFunc(all, func(s *step) bool { return s.now.oid == oid && s.found.oid == "" }) {
		return "true" // the program creates it
	}
	return fmt.Sprintf("('%s'::pg_catalog.oid = ANY (pg_catalog.current_setting('everpage.exclusive')::pg_catalog.oid[]))", oid)
}

// manyRows is the number of rows from which locking them is not tried again: one of them is likely to be busy each time.
const manyRows = 10_000

// lockRows runs a statement that creates the step's plan from the rows t, and locks those.
func (s *step) lockRows(create string) string {
	if s.role != roleTarget || s.excludesWriters() || (!s.Has(plan.Update) && !s.Has(plan.Delete)) {
		return create + ";\n"
	}
	mode := "FOR NO KEY UPDATE"
	if s.Has(plan.Delete) || len(s.Returned) > 0 {
		mode = "FOR UPDATE" // keeps new children out
	}
	locking := create + " " + mode + " OF t NOWAIT;\n"
	if s.Rows < manyRows {
		skipped := fmt.Sprintf("SELECT t.tableoid AS rel, t.ctid AS tid FROM %s s JOIN %s t ON %s WHERE %s AND s.n NOT IN (SELECT n FROM %s)",
			s.staged, s.now.from, s.sameKey(field("s.new")), matchable, s.planned)
		locking = create + " " + mode + " OF t SKIP LOCKED;\n" + failIfBusy(skipped, mode)
	}
	return fmt.Sprintf("IF %s THEN\n%s;\nELSE\n%sEND IF;\n", steps{s}.lockedExclusively(s.now.oid), create, locking)
}

// lockParents returns statements that lock the rows to which planned rows will refer, as far as those are free, and
// statements that end the attempt if one that is still needed was busy, or has appeared since.
func (all steps) lockParents() (lock, check string) {
	for _, s := range all {
		for _, k := range s.foreignKeys {
			parent := k.referenced()
			if s.role != roleTarget || parent.root == "" || !s.addsKeys(k.child) {
				continue
			}
			mode := "FOR KEY SHARE"
			if k.former {
				mode = "FOR SHARE" // its key may no longer have a unique index
			}
			rows := fmt.Sprintf("(SELECT DISTINCT %s FROM %s c) c JOIN %s p ON %s", k.child.keyNames("c"),
				s.plannedKeys(k.child, s.carried(), "after", "action <> 'd' AND selected"), parent.current(), k.compare("p", "c", k.operators))
			key := fmt.Sprintf(`ROW(%s, %s)::pg_catalog.text COLLATE "C"`, session.Literal(fmt.Sprint(parent.from, parent.columns)), parent.keyNames("p"))
			// EXCEPT takes linear time, whatever the estimates are.
			missed := fmt.Sprintf("SELECT %s FROM %s EXCEPT TABLE %s", key, rows, parentsTable)
			ifNeeded := func(statements string) string {
				return "IF NOT " + all.lockedExclusively(parent.root) + " THEN\n" + s.joining(parent.current(), statements) + "END IF;\n"
			}
			lock += ifNeeded(fmt.Sprintf("INSERT INTO %s SELECT %s FROM %s %s OF p SKIP LOCKED;\n", parentsTable, key, rows, mode))
			check += ifNeeded(fmt.Sprintf("FOR everpage_name IN %s LOOP\n%sRAISE lock_not_available;\nEND LOOP;\n", missed,
				failIfBusy("SELECT p.rel, p.tid FROM "+rows+" WHERE "+key+" = everpage_name", mode)))
		}
	}
	return lock, check
}

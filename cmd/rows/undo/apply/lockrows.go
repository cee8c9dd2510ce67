package apply

import (
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
)

// This file locks the rows that the undo writes, and the parents that those will refer to. It never waits: a busy row
// ends the attempt (attempt.go).

// lockedExclusively tests whether no other session can write or lock the rows of a table. The attempt has listed the
// tables that it locked so in the setting everpage.exclusive.
func (all steps) lockedExclusively(oid string) string {
	if slices.ContainsFunc(all, func(s *step) bool { return s.dest.oid == oid && s.createsTable() }) {
		return "true"
	}
	return fmt.Sprintf("('%s'::pg_catalog.oid = ANY (pg_catalog.current_setting('everpage.exclusive')::pg_catalog.oid[]))", oid)
}

// manyRows is the number of rows from which locking them is not tried again: one of them is likely to be busy each time.
const manyRows = 10_000

// lockRows runs a statement that creates the step's plan from the rows t, and locks those. There are three cases:
//
//   - No existing row is written, or the whole table is locked. No row needs a lock.
//   - The rows are few. Busy ones are skipped and then named in the error, so that backOff can wait for one of them.
//   - The rows are many. The first busy one ends the attempt, and the next attempt locks the table.
func (s *step) lockRows(create string) string {
	if !s.writesExistingRows() || s.needsTableLock() {
		return create + ";\n"
	}
	mode := "FOR NO KEY UPDATE"
	if s.Has(plan.Delete) || len(s.ReinsertedRows) > 0 {
		mode = "FOR UPDATE" // keeps new children out
	}
	locking := create + " " + mode + " OF t NOWAIT;\n"
	if s.Rows < manyRows {
		skipped := fmt.Sprintf("SELECT t.tableoid AS rel, t.ctid AS tid FROM %s s JOIN %s t ON %s WHERE %s AND s.n NOT IN (SELECT n FROM %s)",
			s.staged, s.dest.fromItem, s.sameKey(field("s.new")), expectedInTable, s.planned)
		locking = create + " " + mode + " OF t SKIP LOCKED;\n" + failIfBusy(skipped, mode)
	}
	return fmt.Sprintf("IF %s THEN\n%s;\nELSE\n%sEND IF;\n", steps{s}.lockedExclusively(s.dest.oid), create, locking)
}

// lockParents keeps the rows to which planned rows will refer from being deleted, as the check of a foreign key would.
//
// lock precedes the search for conflicts. It locks the parents that are free, and records them in parentsTable. check
// follows that search, when fewer parents may be needed. It ends the attempt if one was busy, or has appeared since.
func (all steps) lockParents() (lock, check string) {
	for _, s := range all {
		for _, k := range s.foreignKeys {
			// There is none for a former key whose parent is gone, or for which a present foreign key stands.
			parent := k.parentToCheck()
			if !s.isWritten() || !parent.exists() || !s.addsKeys(k.child) {
				continue
			}
			unlessExclusive := func(statements string) string {
				return "IF NOT " + all.lockedExclusively(parent.rootOID) + " THEN\n" + s.tunedForJoin(parent.currentKeys(), statements) + "END IF;\n"
			}
			lockOne, checkOne := s.lockParentsBy(k)
			lock += unlessExclusive(lockOne)
			check += unlessExclusive(checkOne)
		}
	}
	return lock, check
}

// lockParentsBy is lockParents for one foreign key. needed joins the distinct keys c of the planned children with their
// parents p. The check looks for a needed parent that is not in parentsTable, and names its row in the error.
func (s *step) lockParentsBy(k *constraint) (lock, check string) {
	mode := "FOR KEY SHARE"
	if k.former {
		mode = "FOR SHARE" // its key may no longer have a unique index
	}
	parent := k.parentToCheck()
	children := s.plannedKeys(k.child, s.plannedColumns(), "after", existsAfterUndo+" AND selected")
	needed := fmt.Sprintf("(SELECT DISTINCT %s FROM %s c) c JOIN %s p ON %s",
		k.child.keyNames("c"), children, parent.currentKeys(), k.keysMatch("p", "c"))
	// All foreign keys share parentsTable, so an entry names the table and the columns as well as the values.
	entry := fmt.Sprintf(`ROW(%s, %s)::pg_catalog.text COLLATE "C"`, session.Literal(fmt.Sprint(parent.fromItem, parent.columns)), parent.keyNames("p"))
	lock = fmt.Sprintf("INSERT INTO %s SELECT %s FROM %s %s OF p SKIP LOCKED;\n", parentsTable, entry, needed, mode)

	// EXCEPT takes linear time, whatever the estimates are.
	missed := fmt.Sprintf("SELECT %s FROM %s EXCEPT TABLE %s", entry, needed, parentsTable)
	nameRow := failIfBusy("SELECT p.rel, p.tid FROM "+needed+" WHERE "+entry+" = everpage_name", mode)
	check = fmt.Sprintf("FOR everpage_name IN %s LOOP\n%sRAISE lock_not_available;\nEND LOOP;\n", missed, nameRow)
	return lock, check
}

package apply

import (
	"fmt"
)

// Constraints are checked twice. Before anything is written, the tables as the plans would leave them are searched for
// violations, which become conflicts. Afterwards the real rows are checked, under the locks that PostgreSQL's own checks
// take, so that neither concurrent sessions nor the defaults of new columns can leave a violation behind.
//
// This file does both for unique indexes, exclusion constraints and foreign keys. The second check is needed because
// session_replication_role = replica turns off those of foreign keys and deferrable constraints. OFFSET 0 keeps a
// subquery from being flattened.

// rejectAllViolations takes the rows that would violate a constraint out of the plans. Leaving one row alone can put
// another in conflict, so it repeats until none is left.
//
// For example, if a customer cannot return because its key is taken, its orders cannot, and then their items cannot. The
// checks that need no repetition run first (misfit.go). Long chains take a shortcut (chains.go).
func (all steps) rejectAllViolations() string {
	adopted := all.forStaged(all.rejectReferencesToReusedKeys)
	for _, l := range all.links() {
		adopted += l.rejectChildrenOfLostParents()
	}
	// The inner loop finds all orphans first, so that they are not reported as having another parent.
	round := countRound + all.followChains() + all.forWritten(all.rejectParentsOfNewerChildren) + withExpressionSettings(all.forWritten(all.rejectViolations))
	search := untilStable(untilStable(round) + withoutNestedLoops(adopted))
	return withExpressionSettings(all.forWritten((*step).rejectMisfits)) + "everpage_count := 0;\n" + search
}

// rejectViolations is one round of rejectAllViolations for the unique indexes, exclusion constraints and foreign keys of
// a step.
//
// It rejects a planned row in three cases. An unplanned row is one of a table that the undo leaves as it is.
//
//   - Its key after the undo, a, collides with that of an unplanned row t.
//   - It would refer to a parent that does not exist.
//   - It gives up a key b that no planned row takes, and to which an unplanned child c refers.
func (all steps) rejectViolations(s *step) (sql string) {
	for _, k := range s.dest.constraints {
		if !k.foreign && s.addsKeys(k.child) {
			why := duplicateReason(k.name)
			sql += s.tunedForCollisions(k, s.reject(why, "SELECT a.n, t.writer FROM "+k.collisions(s.keysAfterUndo(k.child), all.unplannedKeys(k.child))))
		}
		if k.foreign && !k.exemptsOldRows && s.addsKeys(k.child) {
			why := missingParentReason(k.name)
			sql += s.tunedForJoin(k.parent.currentKeys(), s.reject(why, selectWithoutWriter+all.orphans(s, k)))
		}
		if k.foreign && s.removesKeys(k.parent) {
			why := referencedReason(k.name)
			query := fmt.Sprintf("SELECT b.n, c.writer FROM %s b JOIN %s c ON %s", s.vacatedKeys(k), all.unplannedKeys(k.child), k.keysMatch("b", "c"))
			sql += s.tunedForJoin(k.child.currentKeys(), s.reject(why, query))
		}
	}
	return sql
}

// vacatedKeys is a subquery for the referenced keys that planned rows give up, and that none takes.
func (s *step) vacatedKeys(k *constraint) string {
	return unmatched(s.keysBeforeUndo(k.parent), s.keysAfterUndo(k.parent), k.parentKeysEqual("p", "c"))
}

// orphans is a FROM clause for the planned rows c whose parents would be neither among the planned rows nor among the
// unplanned ones.
func (all steps) orphans(s *step, k *constraint) string {
	children, match := s.keysAfterUndo(k.child), k.keysMatch("p", "c")
	if parent := all.stepChanging(k.parent); parent != nil {
		children = unmatched(children, parent.keysAfterUndo(k.parent), match)
	}
	return children + " c WHERE " + allOf(k.needsParent(), notExists(all.unplannedKeys(k.parent)+" p", match))
}

// countRound ends an attempt whose search does not settle. Other sessions may keep taking the keys of planned rows. The
// next attempt locks those writers out, and then has no limit.
const countRound = `everpage_count := everpage_count + 1;
IF everpage_count > 20 AND NOT ` + writersExcluded + ` THEN RAISE lock_not_available; END IF;
`

// verifyConstraints runs after the writes, and checks the constraints that a replica session skips. It fails if a
// written row collides with another in a deferrable index, if it has no parent, or if a child c refers to a removed key
// b that no parent p has.
func (s *step) verifyConstraints() (sql string) {
	for _, k := range s.dest.constraints {
		violated := func(query string) string {
			return failIf(findsRows(query), "the undo would violate constraint "+k.name,
				"If another session was changing the table, try again. Otherwise leave the rows out with --table and --where.")
		}
		if k.deferrable && s.addsKeys(k.child) { // the table is locked
			sql += s.withWrittenKeys(k.child, func(keys string) string {
				return s.tunedForCollisions(k, violated("SELECT FROM "+k.collisions(keys, k.child.currentKeys())+" WHERE "+otherRow))
			})
		}
		if k.foreign && !k.exemptsOldRows && s.addsKeys(k.child) {
			sql += s.withWrittenKeys(k.child, func(keys string) string {
				return s.tunedForJoin(k.parent.currentKeys(), violated(k.withoutParent(keys)))
			})
		}
		if k.foreign && s.removesKeys(k.parent) { // the parents' locks keep new children out
			parentGone := notExists(k.parent.currentKeys()+" p", k.parentKeysEqual("p", "b")+" OFFSET 0")
			referenced := fmt.Sprintf("SELECT * FROM %s b WHERE EXISTS (SELECT FROM %s c WHERE %s) OFFSET 0",
				s.keysBeforeUndo(k.parent), k.child.currentKeys(), k.keysMatch("b", "c"))
			sql += s.tunedForJoin(k.child.currentKeys(), violated(fmt.Sprintf("SELECT FROM (%s) b WHERE %s", referenced, parentGone)))
		}
	}
	return sql
}

// otherRow tests whether a collision is not that of a row with itself.
const otherRow = "NOT (t.rel = a.rel AND t.tid = a.tid)"

// withWrittenKeys gives statements the keys that the written rows have in the table. Those are fetched by their TIDs. In a
// partitioned table each TID would be tried in every partition, so many rows are joined in a statement of their own.
func (s *step) withWrittenKeys(d side, statements func(keys string) string) string {
	const same = "c.rel = w.rel AND c.tid = w.tid"
	if !s.dest.partitioned() || s.Rows < fewRows {
		return statements(fmt.Sprintf("(SELECT c.* FROM %s w, LATERAL (SELECT * FROM %s c WHERE %s OFFSET 0) c OFFSET 0)", s.written, d.currentKeys(), same))
	}
	const keys = "pg_temp.everpage_written_keys"
	collect := fmt.Sprintf("CREATE TEMPORARY TABLE %s AS SELECT c.* FROM %s w JOIN %s c ON %s;\n", keys, s.written, d.currentKeys(), same)
	return s.tunedForJoin(d.currentKeys(), collect) + "ANALYZE " + keys + ";\n" + statements(keys) + "DROP TABLE " + keys + ";\n"
}

// withoutParent is a query with a row for each of some keys that has no parent. It locks the parents of the others.
func (k *constraint) withoutParent(keys string) string {
	return fmt.Sprintf(`WITH everpage_keys AS (SELECT pg_catalog.row_number() OVER () AS n, * FROM (SELECT DISTINCT %s FROM %s c WHERE %s) c)
    SELECT n FROM everpage_keys EXCEPT SELECT n FROM (SELECT c.n FROM everpage_keys c JOIN %s p ON %s FOR KEY SHARE OF p) locked`,
		k.child.keyNames("c"), keys, k.needsParent(), k.parent.currentKeys(), k.keysMatch("p", "c"))
}

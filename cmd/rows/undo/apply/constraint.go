package apply

import (
	"fmt"
)

// Constraints are checked twice. Before anything is written, the tables as the plans would leave them are searched for
// violations, which become conflicts. Afterwards the real rows are checked, under the locks that PostgreSQL's own checks
// take, so that neither concurrent sessions nor the defaults of new columns can leave a violation behind.
//
// This file does both for unique indexes, exclusion constraints and foreign keys. The second check is needed because
// session_replication_role = replica turns off those of foreign keys and deferrable constraints. A tolerant foreign key
// is one that was NOT VALID, so that old rows may lack their parents. joining and colliding only steer the query
// planner, evaluating only changes settings, and OFFSET 0 keeps a subquery from being flattened.

// resolve takes the rows that would violate a constraint out of the plans. Leaving one row alone can put another in
// conflict, so it repeats until none is left.
//
// For example, if a customer cannot return because its key is taken, its orders cannot, and then their items cannot. The
// checks that need no repetition run first (misfit.go). Long chains take a shortcut (chains.go).
func (all steps) resolve() string {
	// adopted rejects the children whose keys would lead to another parent than their own. rejectAdopting, below,
	// rejects the parents that would pass newer children on with their keys.
	adopted := all.join(roleParent, all.rejectStrangers)
	for _, l := range all.links() {
		adopted += l.rejectAdopted()
	}
	// The inner loop finds all orphans first, so that they are not reported as having another parent.
	round := countRound + all.followChains() + all.join(roleTarget, all.rejectAdopting) + evaluating(all.join(roleTarget, all.rejectViolations))
	search := untilStable(untilStable(round) + withoutNestedLoops(adopted))
	return evaluating(all.join(roleTarget, (*step).rejectMisfits)) + "everpage_count := 0;\n" + search
}

// rejectViolations is one round of resolve for the unique indexes, exclusion constraints and foreign keys of a step.
//
// It rejects a planned row in three cases. An unplanned row is one of a table that the undo leaves as it is.
//
//   - Its key after the undo, a, collides with that of an unplanned row t.
//   - It would refer to a parent that does not exist.
//   - It gives up a key b that no planned row takes, and to which an unplanned child c refers.
func (all steps) rejectViolations(s *step) (sql string) {
	for _, k := range s.now.constraints {
		if !k.foreign && s.addsKeys(k.child) {
			why := duplicateReason(k.name)
			sql += s.colliding(k, s.reject(why, "SELECT a.n, t.writer FROM "+k.collisions(s.after(k.child), all.unplanned(k.child))))
		}
		if k.foreign && !k.tolerant && s.addsKeys(k.child) {
			why := missingParentReason(k.name)
			sql += s.joining(k.parent.current(), s.reject(why, selectUnblamed+all.orphans(s, k)))
		}
		if k.foreign && s.removesKeys(k.parent) {
			why := referencedReason(k.name)
			query := fmt.Sprintf("SELECT b.n, c.writer FROM %s b JOIN %s c ON %s", s.vacated(k), all.unplanned(k.child), k.compare("b", "c", k.operators))
			sql += s.joining(k.child.current(), s.reject(why, query))
		}
	}
	return sql
}

// vacated is a subquery for the referenced keys that planned rows give up, and that none takes.
func (s *step) vacated(k *constraint) string {
	return unmatched(s.before(k.parent), s.after(k.parent), k.compare("p", "c", k.parentEquals))
}

// orphans is a FROM clause for the planned rows c whose parents would be neither among the planned rows nor among the
// unplanned ones.
func (all steps) orphans(s *step, k *constraint) string {
	children, match := s.after(k.child), k.compare("p", "c", k.operators)
	// affecting returns nil if no step changes the parent's keys.
	if parent := all.affecting(k.parent); parent != nil {
		children = unmatched(children, parent.after(k.parent), match)
	}
	// refers excludes the children whose NULLs exempt them from the foreign key.
	return children + " c WHERE " + allOf(k.refers(), notExists(all.unplanned(k.parent)+" p", match))
}

// countRound ends an attempt whose search does not settle. Other sessions may keep taking the keys of planned rows. The
// next attempt locks those writers out, and then has no limit.
const countRound = `everpage_count := everpage_count + 1;
IF everpage_count > 20 AND NOT ` + writersExcluded + ` THEN RAISE lock_not_available; END IF;
`

// verify runs after the writes, and checks the constraints that a replica session skips. It fails if a written row
// collides with another in a deferrable index, if it has no parent, or if a child c refers to a removed key b that no
// parent p has.
func (s *step) verify() (sql string) {
	for _, k := range s.now.constraints {
		violated := func(query string) string {
			return failIf(findsRows(query), "the undo would violate constraint "+k.name,
				"If another session was changing the table, try again. Otherwise leave the rows out with --table and --where.")
		}
		if k.deferrable && s.addsKeys(k.child) { // the table is locked
			sql += s.withWrittenKeys(k.child, func(keys string) string {
				return s.colliding(k, violated("SELECT FROM "+k.collisions(keys, k.child.current())+" WHERE "+otherRow))
			})
		}
		if k.foreign && !k.tolerant && s.addsKeys(k.child) {
			sql += s.withWrittenKeys(k.child, func(keys string) string {
				return s.joining(k.parent.current(), violated(k.withoutParent(keys)))
			})
		}
		if k.foreign && s.removesKeys(k.parent) { // the parents' locks keep new children out
			parentGone := notExists(k.parent.current()+" p", k.compare("p", "b", k.parentEquals)+" OFFSET 0")
			referenced := fmt.Sprintf("SELECT * FROM %s b WHERE EXISTS (SELECT FROM %s c WHERE %s) OFFSET 0",
				s.before(k.parent), k.child.current(), k.compare("b", "c", k.operators))
			sql += s.joining(k.child.current(), violated(fmt.Sprintf("SELECT FROM (%s) b WHERE %s", referenced, parentGone)))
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
	if !s.now.partitioned() || s.Rows < fewRows {
		return statements(fmt.Sprintf("(SELECT c.* FROM %s w, LATERAL (SELECT * FROM %s c WHERE %s OFFSET 0) c OFFSET 0)", s.written, d.current(), same))
	}
	const keys = "pg_temp.everpage_written_keys"
	collect := fmt.Sprintf("CREATE TEMPORARY TABLE %s AS SELECT c.* FROM %s w JOIN %s c ON %s;\n", keys, s.written, d.current(), same)
	return s.joining(d.current(), collect) + "ANALYZE " + keys + ";\n" + statements(keys) + "DROP TABLE " + keys + ";\n"
}

// withoutParent is a query with a row for each of some keys that has no parent. It locks the parents of the others.
func (k *constraint) withoutParent(keys string) string {
	return fmt.Sprintf(`WITH everpage_keys AS (SELECT pg_catalog.row_number() OVER () AS n, * FROM (SELECT DISTINCT %s FROM %s c WHERE %s) c)
    SELECT n FROM everpage_keys EXCEPT SELECT n FROM (SELECT c.n FROM everpage_keys c JOIN %s p ON %s FOR KEY SHARE OF p) locked`,
		k.child.keyNames("c"), keys, k.refers(), k.parent.current(), k.compare("p", "c", k.operators))
}

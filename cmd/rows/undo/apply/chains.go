package apply

import (
	"fmt"
	"strings"
)

// This file shortens the search for conflicts (constraint.go) where they form a chain. For example, each comment replies to
// the one before it, all were deleted, and the first cannot return. A round of the search reads all planned rows, and
// rejects just one more.
//
// A search that has not settled after a few rounds therefore records which rows depend on which, as edges (graph.go). An
// edge says that if one row leaves the plan, a check is going to reject the other. Each later round begins by rejecting all
// that depends on the rows that have left. The checks still run until they find nothing, so a missing edge only costs time.
//
// In the SQL, p is a parent, c a child, and t a row of the table. a and b are the keys of planned rows after and before
// the undo.

// recordingRound is the round that records the edges. Most searches end before it, and so do not pay for them.
const recordingRound = 4

// dependency is one kind of edges, which anticipates one check.
type dependency struct {
	cause, dependent *step
	why              reason              // the dependent row is rejected
	pairs            string              // the query for addEdges
	under            func(string) string // gives a statement the settings that this query needs
}

// followChains returns the statements that begin a round. everpage_count has its number.
func (all steps) followChains() string {
	var record, reject strings.Builder
	for rule, d := range all.dependencies() {
		record.WriteString(d.under(addEdges(rule, d.cause, d.dependent, d.pairs)))
		reached := fmt.Sprintf("SELECT n, writer FROM %s WHERE step = %d AND rule = %d", reachedTable, d.dependent.id, rule)
		reject.WriteString(d.dependent.reject(d.why, reached))
	}
	if record.Len() == 0 {
		return ""
	}
	unplanned := func(s *step) string { return "SELECT n FROM " + s.staged + " EXCEPT SELECT n FROM " + s.planned }
	return fmt.Sprintf("IF everpage_count = %[1]d THEN\n%[2]sELSIF everpage_count > %[1]d THEN\n%[3]sEND IF;\n",
		recordingRound, createEdges+record.String()+indexEdges, all.followEdges(unplanned, withoutNestedLoops(reject.String())))
}

// dependencies lists all kinds of edges. A row that several reach gets the reason of the first.
func (all steps) dependencies() (list []dependency) {
	for _, l := range all.links() {
		list = append(list, l.dependenciesOnParents()...)
	}
	for _, s := range all {
		if !s.isWritten() {
			continue
		}
		list = append(list, s.dependenciesOnUniqueKeys()...)
		for _, k := range s.foreignKeys {
			list = append(list, all.dependenciesOfParents(s, k)...)
		}
	}
	return list
}

// dependenciesOnParents anticipates rejectChildrenOfLostParents: a child gets its old reference back only if the parent
// gets its key back. The reason depends on whether another row has that key. If none has and the foreign key is a former
// one, a parent that the user has left out does not count.
func (l link) dependenciesOnParents() []dependency {
	if !l.restoresParents() {
		return nil
	}
	children := func(why reason, parents, holder string) dependency {
		lost := l.parentStep.stagedKeys(l.parent, oldVersion, hiddenFromPlanner(allOf(l.parentStep.lostKey(l.parent), parents)))
		pairs := fmt.Sprintf("SELECT p.n, c.n FROM %s c JOIN %s p ON %s LEFT JOIN %s t ON %s WHERE %s", l.childStep.regainedKeys(l.child),
			lost, l.keysMatch("p", "c"), l.parent.currentKeys(), l.keysMatch("t", "c"), hiddenFromPlanner(holder))
		return dependency{l.parentStep, l.childStep, why, pairs, func(sql string) string { return l.childStep.tunedForJoin(l.parent.currentKeys(), sql) }}
	}
	const keyIsTaken, keyIsFree = "t.tid IS NOT NULL", "t.tid IS NULL"
	adopted := children(parentKeyTakenReason(l.name), allRows, keyIsTaken)
	if l.former {
		return []dependency{adopted, children(rejectedParentReason(l.name), "selected", keyIsFree)}
	}
	return []dependency{adopted, children(missingParentReason(l.name), allRows, keyIsFree)}
}

// dependenciesOnUniqueKeys has two cases:
//
//   - A row can take a unique value only if the row that has it gives it up (rejectViolations).
//   - A row that took the key of a deleted one is deleted only if that returns (rejectReplacements).
func (s *step) dependenciesOnUniqueKeys() (list []dependency) {
	for _, k := range s.dest.constraints {
		if k.foreign || !s.addsKeys(k.child) || !s.removesKeys(k.child) {
			continue
		}
		pairs := fmt.Sprintf("SELECT %s, a.n, t.writer FROM %s", s.numberOf("t"), k.collisions(s.keysAfterUndo(k.child), k.child.currentKeys()))
		under := func(sql string) string { return withExpressionSettings(s.tunedForCollisions(k, sql)) }
		list = append(list, dependency{s, s, duplicateReason(k.name), pairs, under})
	}
	if s.mayHaveReplacements() {
		pairs := fmt.Sprintf("SELECT a.n, s.n FROM %s a JOIN %s s ON (%s) = (%s) WHERE a.action = 'i' AND s.action = 'd'",
			s.planned, s.staged, s.keyFields("a.after"), s.keyFields("s.new"))
		list = append(list, dependency{s, s, replacementReason, pairs, withoutNestedLoops})
	}
	return list
}

// dependenciesOfParents says what a row of step s needs in order to give up a key to which children refer by k:
//
//   - If no planned row takes the key, all children must give up their references (rejectViolations).
//   - If one does, it must stay planned for the sake of the unplanned children (rejectViolations).
//   - In that case, the references that the transactions made must also be reverted (rejectParentsOfNewerChildren).
func (all steps) dependenciesOfParents(s *step, k *constraint) (list []dependency) {
	if !s.removesKeys(k.parent) {
		return nil
	}
	// child is nil if the undo changes none of these references. A former key is not enforced, so only the last rule
	// applies to it.
	child := all.stepChanging(k.child)
	refers := k.keysMatch("b", "c")
	if child != nil && !k.former {
		pairs := fmt.Sprintf("SELECT %s, b.n, c.writer FROM %s b JOIN %s c ON %s", child.numberOf("c"), s.vacatedKeys(k), k.child.currentKeys(), refers)
		under := func(sql string) string { return s.tunedForJoin(k.child.currentKeys(), sql) }
		list = append(list, dependency{child, s, referencedReason(k.name), pairs, under})
	}
	if !s.addsKeys(k.parent) {
		return list
	}
	if !k.former {
		pairs := fmt.Sprintf("SELECT a.n, b.n, c.writer FROM %s JOIN %s c ON %s", s.keyHandovers(k), all.unplannedKeys(k.child), refers)
		under := func(sql string) string { return withoutNestedLoops(s.ifKeysChangeHands(k, sql)) }
		list = append(list, dependency{s, s, referencedReason(k.name), pairs, under})
	}
	if child != nil {
		pairs := fmt.Sprintf("SELECT c.n, b.n FROM %s JOIN %s c ON %s", s.keyHandovers(k), child.madeReferences(k, allRows), refers)
		list = append(list, dependency{child, s, newerChildReason(k.name), pairs, withoutNestedLoops})
	}
	return list
}

// numberOf is the number of the planned row at the place of a row of side.currentKeys, or NULL.
func (s *step) numberOf(alias string) string {
	return fmt.Sprintf("(SELECT pg_catalog.min(n) FROM (SELECT n FROM %s WHERE rel = %[2]s.rel AND tid = %[2]s.tid OFFSET 0) x)", s.planned, alias)
}

package apply

import (
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/trace/reference"
	"everpage/cmd/rows/undo/plan"
)

// This file generates the statements that keep a row from being adopted: from passing to another parent that has the same
// key as its own. Suppose that Ann had key 1, and Bob has it now. There are four ways:
//
//   - Ann's order returns, and the history shows that she gave up the key (rejectReferencesToReusedKeys; see package
//     reference).
//   - Ann's order returns, and she should too, but is in conflict or is not selected (rejectChildrenOfLostParents).
//   - Ann gets the key back from Bob, whose newer orders stay (rejectParentsOfNewerChildren).
//   - A dropped foreign key returns, and ties Ann's remaining orders to Bob (checkRestoredForeignKeys).
//
// In the SQL, c is a child and p its parent, each with its key as k0, k1 and so on. n is the number of a staged row.
//
// A tenure is a period of the history in which a key stood for one row.

// stageTenures returns the statements that give the destination the periods in which keys stood for one row each.
func stageTenures(references []*plan.Reference) string {
	var lists []*reference.Tenures
	for _, r := range references {
		lists = append(lists, r.Tenures)
	}
	return reference.Stage(lists)
}

// reusedKeys is a referenced key of which some values have stood for more than one row.
type reusedKeys struct {
	tenures    string // a subquery; see reference.Tenures.Query
	parent     side
	enforcedAt int64 // a position at which the foreign key existed, as Plan.Offset returns it
}

// withValidity adds to a subquery for planned rows the positions at which their old values were in use.
func (s *step) withValidity(rows string) string {
	return fmt.Sprintf("(SELECT x.*, s.valid_from, s.valid_until FROM %s x JOIN %s s USING (n))", rows, s.staged)
}

// childrenOfReusedKeys is a FROM clause for those of some rows c of withValidity whose keys meant other rows than they
// will after the undo. A key will then be held by the planned row that gets it back, or else by its current holder.
func (all steps) childrenOfReusedKeys(k *constraint, children string) string {
	key := k.reusedKeys
	var returning string
	if parent := all.stepChanging(key.parent); parent != nil && parent.plansKeyColumns(key.parent) {
		regainsKey := allOf(isNotAlreadyBack, parent.regainsKey(key.parent))
		returning = parent.withValidity(parent.plannedKeys(key.parent, parent.plannedColumns(), "after", regainsKey))
	}
	return reference.Strangers(key.tenures, children, returning, k.keysMatch)
}

// plansKeyColumns reports whether the plan has the keys of a side after the undo.
func (s *step) plansKeyColumns(d side) bool {
	isPlanned := s.plannedColumns()
	return !slices.ContainsFunc(s.columns(d.usesColumn), func(c column) bool { return !isPlanned(c) })
}

// rejectReferencesToReusedKeys makes conflicts of the rows that would refer to other rows, or to another table, than
// they did.
func (all steps) rejectReferencesToReusedKeys(s *step) (sql string) {
	for _, k := range s.foreignKeys {
		if k.hasReusedKeys() && s.addsKeys(k.child) {
			sql += s.reject(parentKeyTakenReason(k.name), selectWithoutWriter+all.childrenOfReusedKeys(k, s.withValidity(s.regainedKeys(k.child))))
		}
		if k.targetChanged && s.addsKeys(k.child) {
			sql += s.reject(reason{codeReusedKey, "foreign key " + k.name + " refers to another table or column now; if its keys stand for the same rows, add --trust-keys"},
				selectWithoutWriter+s.regainedKeys(k.child)+" c WHERE "+k.needsParent())
		}
	}
	return sql
}

// checkRestoredForeignKeys fails for a restored foreign key that ties rows which were never lost to other parents. With
// SkipConflicts it drops the constraint again. It looks for a child c in the table for which either holds:
//
//   - By the tenures, its key meant another row while the foreign key existed.
//   - Its staged parent p does not get the key back, and a row t of the parent's table has it.
func (p *Program) checkRestoredForeignKeys() (sql string) {
	const reason = "its rows refer to keys that other rows have taken"
	for _, label := range slices.Sorted(maps.Keys(p.restoredForeignKeys)) {
		var adopted []string
		for _, l := range p.restoredForeignKeys[label] {
			children := "EXISTS (SELECT FROM " + l.child.currentKeys() + " c"
			if l.hasReusedKeys() {
				dated := fmt.Sprintf("(SELECT *, %d AS valid_from, %[1]d AS valid_until FROM %s x)", l.reusedKeys.enforcedAt, l.child.currentKeys())
				adopted = append(adopted, "EXISTS (SELECT FROM "+p.steps.childrenOfReusedKeys(l.constraint, dated)+" OFFSET 0)")
			}
			if l.parentStep.hasStagedRows() && l.parent.exists() {
				lostParents := l.parentStep.stagedKeys(l.parent, oldVersion, l.parentStep.keyStaysLost(l.parent))
				adopted = append(adopted, fmt.Sprintf("%s JOIN %s p ON %s JOIN %s t ON %s OFFSET 0)",
					children, lostParents, l.keysMatch("p", "c"), l.parent.currentKeys(), l.keysMatch("t", "c")))
			}
		}
		l, message := p.restoredForeignKeys[label][0], label+" cannot be restored: "+reason
		action := raise(message, "Correct those rows, or run the same command with --skip-conflicts to restore the rest.")
		if p.options.SkipConflicts {
			action = fmt.Sprintf("ALTER TABLE %s DROP CONSTRAINT IF EXISTS %s;\n    INSERT INTO %s VALUES (%s, '%s');",
				l.childStep.dest.name, pgx.Identifier{l.name}.Sanitize(), objectplan.Failures, session.Literal(label), reason)
		}
		sql += "IF " + anyOf(adopted...) + " THEN\n    " + action + "\nEND IF;\n"
	}
	return withoutNestedLoops(sql)
}

// rejectChildrenOfLostParents makes conflicts of the rows that referred to a row which does not get its key back.
// Whichever row has the key now is another one. That also disqualifies a row that seemed to have returned.
func (l link) rejectChildrenOfLostParents() string {
	if !l.restoresParents() {
		return ""
	}
	missing := l.parentStep.keyStaysLost(l.parent)
	children := func(parents string) string {
		oldKeys := l.parentStep.stagedKeys(l.parent, oldVersion, parents)
		return fmt.Sprintf("%s%s c JOIN %s p ON %s", selectWithoutWriter, l.childStep.regainedKeys(l.child), oldKeys, l.keysMatch("p", "c"))
	}
	// former is set on a constraint that stands for a foreign key of the history, and that PostgreSQL does not enforce.
	if !l.former {
		return l.childStep.reject(parentKeyTakenReason(l.name), children(missing))
	}
	// Without the constraint, a row may return without a parent that the user has left out.
	return l.childStep.reject(parentKeyTakenReason(l.name), children(missing)+" JOIN "+l.parent.currentKeys()+" t ON "+l.keysMatch("t", "c")) +
		l.childStep.reject(rejectedParentReason(l.name), children(allOf(missing, "selected")))
}

// keyStaysLost tests whether staged row s has lost its key, and does not get it back. It gets it back if it is still
// planned, as p, and that is either no update or one that leaves no column of the key to be reverted.
func (s *step) keyStaysLost(d side) string {
	regained := each(s.columns(func(c column) bool { return c.updated && d.usesColumn(c) }), func(c column) string {
		return anyOf("p.revert"+c.slot, "NOT "+wasChanged(c), fmt.Sprintf("pg_catalog.get_bit(p.changed, %d) = 0", c.index))
	})
	return allOf(s.lostKey(d), notExists(s.planned+" p", "p.n = s.n AND "+anyOf("p.action <> 'u'", allOf(regained...))))
}

// rejectParentsOfNewerChildren makes conflicts of the parents that would hand their keys back, and newer rows with them.
//
// Planned row b has the key before the undo, and another one, a, after it. b is rejected if a newer child c refers to
// the key. The two checks of judge.go for rows that can only be undone together run here too, in each round of the
// search.
func (all steps) rejectParentsOfNewerChildren(s *step) (sql string) {
	for _, k := range s.foreignKeys {
		if !s.keysMayChangeHands(k) {
			continue
		}
		query := fmt.Sprintf("SELECT b.n, c.writer FROM %s JOIN %s c ON %s", s.keyHandovers(k), all.newerChildren(s.program, k), k.keysMatch("b", "c"))
		sql += s.ifKeysChangeHands(k, s.reject(newerChildReason(k.name), query))
	}
	return withoutNestedLoops(sql + s.rejectCoupled() + s.rejectReplacements())
}

// keyHandovers is a FROM clause for the planned parents b that give up a key, each with the one a that takes it.
func (s *step) keyHandovers(k *constraint) string {
	return fmt.Sprintf("%s b JOIN %s a ON %s", s.keysBeforeUndo(k.parent), s.keysAfterUndo(k.parent), allOf(k.parentKeysEqual("a", "b"), "a.n <> b.n"))
}

// ifKeysChangeHands runs statements only if there are such parents, which saves a scan of the children.
func (s *step) ifKeysChangeHands(k *constraint, statements string) string {
	return "IF EXISTS (SELECT FROM " + s.keyHandovers(k) + ") THEN\n" + statements + "END IF;\n"
}

// madeReferences is a subquery for the references that the transactions made in those staged rows s that still exist and
// meet a condition.
func (s *step) madeReferences(k *constraint, condition string) string {
	exists := "refusal IS DISTINCT FROM " + s.goneReason().sql()
	// They made a reference by inserting its row, which has the action 'd', or by changing it, which lostKey tests.
	return s.stagedKeys(k.child, newVersion, allOf(exists, anyOf("action = 'd'", s.lostKey(k.child)), condition))
}

// newerChildren is a subquery for the references that stay, and that may date from after the first selected transaction.
// They are those of the rows that other transactions wrote, and the selected ones that are not undone.
//
// The first part has the rows c of the table whose xmin is newer or tells nothing, as after a rewrite, unless a planned
// row r removes their reference. The second has the references that the transactions made in staged rows without such an
// r.
func (all steps) newerChildren(p *Program, k *constraint) string {
	newer := anyOf(p.beforeTransactions.isNewer("c.writer"), "c.rel IN ("+rewrittenTables+")")
	if k.hasUnrevertedReferences {
		newer = anyOf(newer, "c.writer IN "+p.undoneXIDs())
	}
	var stays, remaining string
	if child := all.stepChanging(k.child); child != nil {
		reverted := fmt.Sprintf("(SELECT n, rel, tid FROM %s WHERE %s) r", child.planned, anyOf("action = 'd'", child.regainsKey(k.child)))
		stays = notExists(reverted, "r.rel = c.rel AND r.tid = c.tid")
		left := child.madeReferences(k, notExists(reverted, "r.n = s.n"))
		remaining = fmt.Sprintf(" UNION ALL SELECT NULL, %s FROM %s c", k.child.keyNames("c"), left)
	}
	return fmt.Sprintf("(SELECT writer, %s FROM %s c WHERE %s%s)", k.child.keyNames("c"), k.child.currentKeys(), allOf(newer, stays), remaining)
}

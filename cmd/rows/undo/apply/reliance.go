package apply

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
)

// An undo relies on later changes if it leaves something unwritten because of them: a deleted row is back, an inserted
// one is gone, or a column has been dropped. No value shows that, so an undo of those changes can learn it only from the
// mark (plan/older.go). This file makes sure that there is a mark, and that none has appeared since the plan was made.
//
// A script cannot read marks. It goes by the versions of rows instead: see renewal.go, refuseUnfilled and
// refuseDeletingReturns.

// relianceNote is for an undo whose reliance a script may not notice.
const relianceNote = "this undo relies on later changes; an undo script for those must be written after this undo has run"

const otherUndoHint = `Run "everpage undo" again, with --apply if the table is busy. If no other undo has run, --trust-keys accepts such rows.`

// relies returns an SQL condition that holds if the program relies on later changes. It follows findConflicts.
// plan.Unfilled says that a row which lost a column has been deleted since, and so is not filled.
func (p *Program) relies() string {
	tests := []string{fmt.Sprint(p.foundGone() || p.plan.LeavesColumnsUnfilled)}
	for _, s := range p.steps {
		if s.role == roleTarget {
			tests = append(tests, fmt.Sprint(s.omitsColumn()), "EXISTS (SELECT FROM "+s.planned+" WHERE action = 'k' AND selected)")
		}
	}
	return anyOf(tests...)
}

// reliesInvisibly is like relies, but only for what may leave no new version of a row. It follows the writes.
func (p *Program) reliesInvisibly() string {
	omitsUpdates := slices.ContainsFunc(p.steps, func(s *step) bool {
		return s.role == roleTarget && s.Has(plan.Update) && s.omitsColumn()
	})
	return anyOf(fmt.Sprint(p.foundGone() || omitsUpdates), skippedRenewal)
}

// refuseUnfilled fails if a script restores a column of a table that has rows newer than the plan. Another undo may have
// restored those without the column, and nothing tells them from the application's. saveFiles has looked for them. A
// generated column loses no values. With SkipConflicts or TrustKeys, it only warns.
func (p *Program) refuseUnfilled() (sql string) {
	level := "EXCEPTION"
	if p.options.SkipConflicts || p.plan.Options.TrustKeys {
		level = "WARNING"
	}
	for _, o := range p.plan.Outline.Objects.Destroyed {
		if o.Kind != "column" || !slices.Contains(p.schedule.Restored, o.Label) {
			continue
		}
		table := fmt.Sprintf("'%d'::pg_catalog.oid", o.OID)
		newer := fmt.Sprintf("EXISTS (SELECT FROM %s WHERE newer AND %s IN (rel, pg_catalog.pg_partition_root(rel)::pg_catalog.oid))", filesTable, table)
		stored := notExists("pg_catalog.pg_attribute", fmt.Sprintf("attrelid = %s AND attname = %s AND attgenerated <> ''", table, session.Literal(o.Name)))
		message := "some rows are newer than this script; if another undo has restored them, it lacks their values of " + o.Label
		sql += fmt.Sprintf("IF %s THEN\n    RAISE %s USING MESSAGE = %s, HINT = %s;\nEND IF;\n",
			allOf(newer, stored), level, session.Literal(message), session.Literal(otherUndoHint))
	}
	return sql
}

// refuseDeletingReturns fails if a script would delete rows that another undo may have counted as back. That takes a table
// that lost rows before (plan/losses.go), and a sign of that undo in the script's tables: a row that is newer than the plan,
// or a planned one that is gone. Nothing tells those from the application's work, so TrustKeys accepts them.
func (p *Program) refuseDeletingReturns() string {
	var deletions []string
	signs := []string{"EXISTS (SELECT FROM " + filesTable + " WHERE newer)"}
	for _, s := range p.steps {
		if s.role != roleTarget || !s.Has(plan.Delete) || !s.LostRowsBefore {
			continue
		}
		deletions = append(deletions, "EXISTS (SELECT FROM "+s.planned+" WHERE action = 'd')")
		newer := fmt.Sprintf("EXISTS (SELECT FROM %s t WHERE %s)", s.now.from, p.atNow.precedes("t.xmin"))
		// A row that the plan knows to be in conflict has a refusal or a writer.
		gone := fmt.Sprintf("EXISTS (SELECT n FROM %s WHERE step = %d AND %s INTERSECT SELECT n FROM %s WHERE refusal IS NULL AND writer = '0')",
			conflictsTable, s.id, codeGone.listed(), s.staged)
		signs = append(signs, newer, gone)
	}
	if len(deletions) == 0 || p.plan.Options.TrustKeys {
		return ""
	}
	return failIf(allOf(anyOf(deletions...), anyOf(signs...)),
		"a table has been written since this script was, and another undo may have counted the rows to delete as restored", otherUndoHint)
}

// foundGone reports whether others have deleted rows that the undo would delete.
func (p *Program) foundGone() bool { return p.plan.GoneAlready > 0 || p.goneSince > 0 }

// omitsColumn reports whether the step has old values for a column that the table no longer has.
func (s *step) omitsColumn() bool {
	for i, old := range s.Table.Columns {
		lost := !old.Added && !old.Generated && (s.Updated[i] || s.Has(plan.Insert))
		if lost && !slices.ContainsFunc(s.now.columns, func(c column) bool { return c.old == i }) {
			return true
		}
	}
	return false
}

// recordsReliance reports whether a run commits its mark although it writes no row. It does if it has found rows back or
// gone, and no standing mark says as much as its own. Where the history is incomplete, an earlier run may have done that,
// unless this one is the first to renew some rows.
func (p *Program) recordsReliance(r *report.Report) bool {
	// The report adds the rows that this run found back to those that the plan knew to be undone.
	foundBack := r.AlreadyUndone > p.plan.AlreadyUndone
	mayRepeat := (p.stale != "" || p.options.Forked) && !p.renewedKnown
	if (!foundBack && !p.foundGone()) || mayRepeat {
		return false
	}
	// EarlierUndos are the marks of earlier undos of the transactions, which are Standing unless undone themselves.
	// Unreverted says that this undo leaves columns that one of them left too. Scope lists the tables with changes to
	// revert.
	whole := r.ConflictCount == 0 && len(r.LeftOut) == 0 && !p.plan.LeavesColumnsUnreverted
	return !slices.ContainsFunc(p.plan.EarlierUndos, func(m *undomark.Mark) bool {
		return m.Standing && (m.Whole || !whole) && m.Includes(p.plan.Outline.XIDs(), p.plan.Scope)
	})
}

// excludeOtherUndos returns the statements that wait for other undos of the same tables, and make later ones wait.
func (p *Program) excludeOtherUndos() (sql string) {
	for _, table := range p.plan.Scope {
		sql += fmt.Sprintf("PERFORM pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtext('everpage undo'), '%d'::pg_catalog.oid::int);\n", table)
	}
	return sql
}

// refuseOtherUndos fails if another accident in the same tables has been undone since the plan was made. It runs after
// excludeOtherUndos and before any table is locked, so the application does not wait for the history.
func (p *Program) refuseOtherUndos(db database) error {
	if p.stale != "" || p.options.Forked || len(p.plan.Scope) == 0 {
		return nil
	}
	// catchUp waits for the history to receive the destination's commits. complete says that it has.
	now, complete, err := p.catchUp(db)
	if err != nil {
		return err
	}
	if !complete {
		p.stale = p.notReceived()
		return nil
	}
	return db.whileLocked(p.readingDeadline(), func(ctx context.Context) error { return p.plan.RefuseOtherUndos(ctx, now) })
}

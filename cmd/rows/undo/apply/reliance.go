package apply

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// An undo relies on later changes if it leaves something unwritten because of them: a deleted row is back, an inserted
// one is gone, or a column has been dropped. No value shows that, so an undo of those changes can learn it only from the
// mark (plan/older.go). This file makes sure that there is a mark, and that none has appeared since the plan was made.
//
// A run that cannot read marks goes by replication origins instead (origin.go).

// relies returns an SQL condition that holds if the program relies on later changes. It follows findConflicts.
func (p *Program) relies() string { return p.reliesWhere("true") }

// reliesOnHistory is like relies, but ignores the rows that are back in a version from after the history's end. An
// earlier run of the same undo may have written those.
func (p *Program) reliesOnHistory() string {
	return p.reliesWhere(p.historyEnd.isNewer("version") + " IS NOT TRUE")
}

// reliesWhere is like relies, but counts a planned row that is back only if it meets a condition.
func (p *Program) reliesWhere(condition string) string {
	tests := []string{fmt.Sprint(p.foundGone() || p.plan.LeavesColumnsUnfilled || p.omitsColumn())}
	for _, s := range p.steps {
		if s.isWritten() {
			tests = append(tests, "EXISTS (SELECT FROM "+s.planned+" WHERE "+isAlreadyBack+" AND selected AND "+condition+")")
		}
	}
	return anyOf(tests...)
}

// foundGone reports whether others have deleted rows that the undo would delete.
func (p *Program) foundGone() bool { return p.plan.GoneAlready > 0 || p.goneSince > 0 }

// omitsColumn reports whether a step that is written omits a column.
func (p *Program) omitsColumn() bool {
	return slices.ContainsFunc(p.steps, func(s *step) bool { return s.isWritten() && s.omitsColumn() })
}

// omitsColumn reports whether the step has old values for a column that the table no longer has.
func (s *step) omitsColumn() bool {
	for i, old := range s.Table.Columns {
		lost := !old.Added && !old.Generated && (s.Updated[i] || s.Has(plan.Insert))
		if lost && !s.anyColumn(func(c column) bool { return c.oldIndex == i }) {
			return true
		}
	}
	return false
}

// recordsReliance reports whether a run commits its mark although it writes no row. It does if it has found rows back or
// gone, or had only dropped columns to revert, and no standing mark says as much as its own. Where the history is
// incomplete, an earlier run may have left such a mark, unless the origins show that this run is the first.
func (p *Program) recordsReliance(r *report.Report) bool {
	// The report adds the rows that this run found back to those that the plan knew to be undone.
	foundBack := r.AlreadyUndone > p.plan.AlreadyUndone
	onlyOmitted := p.omitsColumn() && r.ConflictCount == 0
	mayRepeat := !p.historyFollowsDestination() && !p.firstToRely
	if (!foundBack && !p.foundGone() && !onlyOmitted) || mayRepeat {
		return false
	}
	// EarlierUndos are the marks of earlier undos of the transactions, which are Standing unless undone themselves.
	// LeavesColumnsUnreverted is about columns that one of them left too. Scope lists the tables with changes to
	// revert.
	whole := r.ConflictCount == 0 && len(r.LeftOut) == 0 && !p.plan.LeavesColumnsUnreverted
	return !slices.ContainsFunc(p.plan.EarlierUndos, func(m *undomark.Mark) bool {
		return m.Standing && (m.Whole || !whole) && m.Includes(p.plan.Outline.XIDs(), p.plan.Scope)
	})
}

// excludeOtherUndos returns the statements that wait for other undos of the same tables, and make later ones wait.
func (p *Program) excludeOtherUndos() (sql string) {
	for _, table := range p.plan.Scope {
		sql += lockAgainstUndos(table)
	}
	return sql
}

// lockAgainstUndos returns the statement that takes the advisory lock for a table.
func lockAgainstUndos(table pg.Oid) string {
	return fmt.Sprintf("PERFORM pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtext('everpage undo'), '%d'::pg_catalog.oid::int);\n", table)
}

// refuseOtherUndos fails if another accident in the same tables has been undone since the plan was made. It runs after
// excludeOtherUndos and before any table is locked, so the application does not wait for the history. If the
// history cannot tell, the origins decide.
func (p *Program) refuseOtherUndos(db database) error {
	if len(p.plan.Scope) == 0 {
		return nil
	}
	if !p.historyFollowsDestination() {
		return db.exec(block(p.refuseNewerOrigins()))
	}
	// catchUp waits for the history to receive the destination's commits. complete says that it has.
	now, complete, err := p.catchUp(db)
	if err != nil {
		return err
	}
	if !complete {
		p.staleReason = p.commitsNotReceivedNote()
		return db.exec(block(p.refuseNewerOrigins()))
	}
	return db.whileLocked(p.readingDeadline(), func(ctx context.Context) error { return p.plan.RefuseOtherUndos(ctx, now) })
}

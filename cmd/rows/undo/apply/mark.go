package apply

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/undo/plan"
)

// This file marks the program's transaction as an undo, with a message in the WAL that lists the undone transactions
// (package undomark). By that, later commands know what has been undone, and whether as a whole.

// checkMark adds a note if the undo cannot be marked. With counters it fails instead: without a mark, a second undo
// would add their differences again.
func (p *Program) checkMark(ctx context.Context, conn *pgconn.PgConn) error {
	permitted, err := session.Query(ctx, conn, "SELECT "+undomark.Permitted)
	if err != nil {
		return err
	}
	why := markDenied
	// Emit only builds SQL, and fails if the list is too long. Scope has the tables with changes to revert.
	if _, ok := undomark.Emit(p.plan.Outline.XIDs(), p.plan.Scope, ""); !ok {
		why = markTooLong
	} else if permitted[0][0] == "t" {
		return nil
	}
	// AddBack names the counters: columns that are reverted by their difference, and not to their old value.
	if len(p.plan.Options.AddBack) > 0 {
		return p.plan.Counters[0].Errorf("%s%s", why, unmarked)
	}
	p.cannotMark = true
	p.note("%s%s", why, unmarked)
	return nil
}

const (
	markDenied  = "this role may not execute pg_logical_emit_message"
	markTooLong = "the transactions are too many to list in the WAL"
	unrecorded  = "the undo relies on later changes, and cannot record that: "
	unmarked    = ", so later commands cannot recognize this undo"
)

// mark returns the statements that mark the transaction as an undo. whole is an SQL condition that holds if nothing was
// left out. They check the permission again, since a script may run under another role than the one that checkMark saw.
// Without a mark, they fail if the undo relies on later changes (reliance.go). It does if it leaves something unwritten
// because of them, such as a deleted row that is back. Only the mark tells that to an undo of those changes.
func (p *Program) mark(whole string) string {
	if p.plan.LeavesColumnsUnreverted { // an earlier merge left columns as they were, and so does this undo
		whole = "false"
	}
	emit, ok := undomark.Emit(p.plan.Outline.XIDs(), p.plan.Scope, whole)
	if !ok {
		return failIf(p.relies(), unrecorded+markTooLong, "Undo fewer transactions at a time, beginning with the newest.")
	}
	level := "NOTICE"
	if len(p.plan.Options.AddBack) > 0 {
		level = "EXCEPTION"
	}
	refusal := failIf(p.relies(), unrecorded+markDenied, "Grant EXECUTE on that function, or connect as another role.")
	return fmt.Sprintf("IF %s THEN\n    PERFORM %s;\nELSE\n%s    RAISE %s '%s';\nEND IF;\n", undomark.Permitted, emit, refusal, level, markDenied+unmarked)
}

// idempotent reports whether conflicts would reveal that another undo of the transactions has committed. They would not
// for counters, or for rows that return to an existing table without a key: both could be written twice.
func (p *Program) idempotent() bool {
	return len(p.plan.Options.AddBack) == 0 && !slices.ContainsFunc(p.steps, func(s *step) bool { return !s.hasKey() && s.Has(plan.Insert) && !s.createsTable() })
}

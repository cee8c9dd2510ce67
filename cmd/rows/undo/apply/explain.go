package apply

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/sqlscript"
)

// This file adds advice to the errors of the destination.

const outOfMemory = "53200" // an SQLSTATE

// explain adds the advice that depends on the program, and then the general advice. The former is how far to enlarge a
// full lock table, and which roles --settings-of could name.
func (p *Program) explain(ctx context.Context, conn *pgconn.PgConn, err error) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == outOfMemory && strings.Contains(e.Hint, "max_locks_per_transaction") {
		e.Hint = p.lockAdvice()
	}
	// AskForRole changes only an error about settings in which roles differ. It runs begin again to list those roles.
	return explain(ctx, conn, sqlscript.AskForRole(ctx, conn, p.begin(), err))
}

// explain converts an error to UTF-8, and says what to do about it.
func explain(ctx context.Context, conn *pgconn.PgConn, err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		hint := e.Hint
		switch e.Code {
		case "55P03", "40P01": // lock_not_available, deadlock_detected
			hint = lockHint
		case "25P03": // idle_in_transaction_session_timeout
			hint = "This command stalled, so the server released its locks, and nothing was written. Try again."
		case "23503": // foreign_key_violation
			hint = "Foreign keys are checked after each table, unless triggers are off. " + triggersHint
		case "55000": // object_not_in_prerequisite_state
			if e.Routine == "CheckCmdReplicaIdentity" {
				hint = "Subscribers could not find the rows. Run ALTER TABLE ... REPLICA IDENTITY FULL for this table, and try again; or leave it out with --table."
			}
		case "23502", "23505", "23514", "23P01": // violations of NOT NULL, UNIQUE, CHECK and EXCLUDE
			hint = `Leave the rows out with --table and --where, or recover them into a new table with "everpage rescue".`
		}
		if hint != "" {
			err = fmt.Errorf("%w\nHINT: %s", err, hint)
		}
	}
	return sqlscript.DisplayError(ctx, conn, err)
}

// lockAdvice says what to do if the server's lock table is too small for the undo.
func (p *Program) lockAdvice() string {
	const perTable, perObject = 40, 2 // generous; a table's share is for its temporary tables
	locks := perTable*len(p.batches) + perObject*len(p.plan.Outline.Objects.Destroyed)
	return fmt.Sprintf("The undo needs up to %d locks. Raise max_locks_per_transaction by that number divided by max_connections, and restart the server.", locks)
}

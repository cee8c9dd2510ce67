package sqlscript

import (
	"context"
	"encoding/hex"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// This file turns a failure of CheckWritten or CheckDatabase into a question: which role is the application's?
//
// Roles may have different settings, as after ALTER ROLE app SET timezone. Such a setting is in doubt until the user
// names the role whose settings apply.

// doubtState is the SQLSTATE of those failures.
const doubtState = "EP001"

// RoleNeeded is the error for a setting in doubt that naming a role would settle. Its texts are in UTF-8.
type RoleNeeded struct {
	message string
	// Roles has the connecting role, and one for each other value of a setting.
	Roles []string
}

func (e *RoleNeeded) Error() string { return e.message }

// doubtedRoles lists the roles that Begin has found to differ, as the hex digits of their names in UTF-8.
const doubtedRoles = `SELECT encode(convert_to(rolname, 'UTF8'), 'hex')
FROM pg_roles
WHERE rolname = ANY (current_setting('` + doubtPrefix + `roles')::name[])
ORDER BY rolsuper, rolname`

// AskForRole returns a RoleNeeded if that describes the failure of a transaction, and otherwise the failure itself.
//
// begin is the statements with which the transaction began. They recorded the roles that differ, but a failed transaction
// cannot be queried. So AskForRole rolls it back, and runs them again in a transaction of its own.
func AskForRole(ctx context.Context, conn *pgconn.PgConn, begin string, failure error) error {
	cause, ok := errors.AsType[*pgconn.PgError](failure)
	if !ok || cause.Code != doubtState {
		return failure
	}
	if err := session.Exec(ctx, conn, "ROLLBACK;\n"+begin); err != nil {
		return errors.Join(failure, err)
	}
	rows, err := session.Query(ctx, conn, doubtedRoles)
	if err != nil {
		return errors.Join(failure, err)
	}
	if err := session.Exec(ctx, conn, "ROLLBACK"); err != nil {
		return errors.Join(failure, err)
	}
	if len(rows) == 0 {
		return failure
	}
	needed := &RoleNeeded{message: session.Display(ctx, conn, cause.Message)}
	for _, row := range rows {
		role, err := hex.DecodeString(row[0])
		if err != nil {
			return errors.Join(failure, err)
		}
		needed.Roles = append(needed.Roles, string(role))
	}
	return needed
}

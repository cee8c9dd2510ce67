// Package branchroles creates the login of a branch, and limits what a developer's login can do.
//
// It updates the catalogs directly. DDL would lock every object and could run a user's code as a superuser, and REASSIGN
// OWNED refuses the bootstrap superuser. All sessions must be a superuser's, with the parameters of session.Params.
package branchroles

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// Branch describes a developer's branch.
type Branch struct {
	Login            string
	Major            pg.Major
	HasParentBranch  bool // it was created from a branch, not from a source
	KeepLargeObjects bool
}

// ErrLoginExists is returned if a developer's login would get the privileges of an existing role.
var ErrLoginExists = errors.New("the parent has a role with the name of the branch's login; choose another name for the branch")

// CreateAdmin creates a login that is a superuser.
func CreateAdmin(ctx context.Context, conn *pgconn.PgConn, login string) error {
	err := createLogin(ctx, conn, login, "SUPERUSER")
	if errors.Is(err, ErrLoginExists) {
		return session.Exec(ctx, conn, "ALTER ROLE "+identifier(login)+" LOGIN SUPERUSER CONNECTION LIMIT -1;"+detach())
	}
	return err
}

func createLogin(ctx context.Context, conn *pgconn.PgConn, login, attributes string) error {
	if rows, err := session.Query(ctx, conn, "SELECT FROM pg_authid WHERE rolname = $1", login); err != nil {
		return err
	} else if len(rows) > 0 {
		return ErrLoginExists
	}
	return session.Exec(ctx, conn, "CREATE ROLE "+identifier(login)+" LOGIN "+attributes+";"+detach())
}

// detach returns SQL that removes the parent's passwords, and the settings under which a commit could return before the
// cluster has it.
func detach() string {
	return `UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL;
		UPDATE pg_subscription SET subconninfo = '', subenabled = false;` + removeSettings("'synchronous_commit', 'log_min_messages'")
}

// removeSettings returns SQL that removes settings from all roles and databases. names is a list or a query.
func removeSettings(names string) string {
	return fmt.Sprintf(`UPDATE pg_db_role_setting SET setconfig = ARRAY(SELECT s FROM unnest(setconfig) s WHERE NOT %[1]s)
			WHERE EXISTS (SELECT FROM unnest(setconfig) s WHERE %[1]s);
		DELETE FROM pg_db_role_setting WHERE cardinality(setconfig) = 0;`, "lower(split_part(s, '=', 1)) IN ("+names+")")
}

func identifier(name string) string { return pgx.Identifier{name}.Sanitize() }

// roleOid returns an SQL expression for the OID of a role.
func roleOid(name string) string { return session.Literal(identifier(name)) + "::regrole::oid" }

func connect(ctx context.Context, config *pgconn.Config, database string) (*pgconn.PgConn, error) {
	config = config.Copy()
	config.Database, config.RuntimeParams["jit"] = database, "off"
	return pgconn.ConnectConfig(ctx, config)
}

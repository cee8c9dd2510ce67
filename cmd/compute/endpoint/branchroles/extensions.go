package branchroles

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// extensionsOf returns the commands that create a database's extensions anew, in their default versions and without the
// rows that were added to their tables. A database that admits nobody has none.
func extensionsOf(ctx context.Context, config *pgconn.Config, database string) (commands []string, err error) {
	conn, err := connect(ctx, config, database)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, err := session.Query(ctx, conn, `SELECT extname, nspname FROM pg_extension e JOIN pg_namespace n ON n.oid = extnamespace
		WHERE e.oid >= 16384 ORDER BY e.oid`)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		name, schema := row[0], row[1]
		sql := ""
		if !strings.HasPrefix(schema, "pg_") {
			sql = fmt.Sprintf("CREATE SCHEMA IF NOT EXISTS %[1]s; GRANT USAGE ON SCHEMA %[1]s TO PUBLIC;", identifier(schema))
		}
		sql += fmt.Sprintf("CREATE EXTENSION IF NOT EXISTS %s SCHEMA %s CASCADE", identifier(name), identifier(schema))
		commands = append(commands, sql)
	}
	return commands, nil
}

// createExtensions runs the commands of extensionsOf. It leaves out an extension that this server cannot create, since
// the branch's own database may not need it.
func createExtensions(ctx context.Context, conn *pgconn.PgConn, commands []string) error {
	for _, sql := range commands {
		err := session.Exec(ctx, conn, sql)
		if _, refused := errors.AsType[*pgconn.PgError](err); err != nil && !refused {
			return err
		}
	}
	return nil
}

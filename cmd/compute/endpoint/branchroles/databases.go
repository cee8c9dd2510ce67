package branchroles

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// replaceDatabases drops the databases other than config's and template0. Tools need postgres and template1, so it leaves
// these empty but for the extensions of template1, and runs prepare in them.
func replaceDatabases(ctx context.Context, config *pgconn.Config, major pg.Major, prepare string) error {
	conn, err := connect(ctx, config, config.Database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := dropDatabases(ctx, conn, "datname NOT IN (current_database(), 'postgres', 'template0', 'template1')"); err != nil {
		return err
	}
	err = session.Exec(ctx, conn, `UPDATE pg_database SET datallowconn = datname <> 'template0', datistemplate = datname <> 'postgres', datacl = NULL
			WHERE datname <> current_database();
		DELETE FROM pg_db_role_setting WHERE setdatabase NOT IN (0, `+currentDatabase+")")
	if err != nil {
		return err
	}
	var g errgroup.Group
	for _, name := range []string{"postgres", "template1"} {
		if name == config.Database {
			continue
		}
		g.Go(func() error {
			err := prepareEmpty(ctx, config, name, major, nil, prepare) // creating a database takes far longer
			if errors.Is(err, errNotEmpty) {
				err = replaceDatabase(ctx, config, name, major, prepare)
			}
			if err != nil {
				return fmt.Errorf("could not replace database %q with a copy of template0: %w", name, err)
			}
			return nil
		})
	}
	return g.Wait()
}

// replaceDatabase recreates postgres or template1. Test runners copy the latter, so it gets its extensions again.
func replaceDatabase(ctx context.Context, config *pgconn.Config, name string, major pg.Major, prepare string) (err error) {
	var extensions []string
	if name == "template1" {
		extensions, err = extensionsOf(ctx, config, name)
		if err != nil {
			return err
		}
	}
	if err := recreate(ctx, config, name); err != nil {
		return err
	}
	return prepareEmpty(ctx, config, name, major, extensions, prepare)
}

var errNotEmpty = errors.New("it is not an empty database")

// prepareEmpty creates extensions and runs prepare in a database that has no user-defined objects, or returns errNotEmpty.
func prepareEmpty(ctx context.Context, config *pgconn.Config, name string, major pg.Major, extensions []string, prepare string) error {
	conn, err := connect(ctx, config, name)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		return fmt.Errorf("%w: %w", errNotEmpty, err)
	} else if err != nil {
		return err
	}
	defer conn.Close(ctx)
	query := "SELECT FROM pg_largeobject_metadata UNION ALL SELECT FROM pg_namespace WHERE oid >= 16384 AND nspname !~ '^(pg_|public$)'"
	for _, c := range localCatalogs(major) {
		if c.name != "pg_namespace" {
			query += " UNION ALL SELECT FROM " + c.name + " WHERE oid >= 16384"
		}
	}
	if rows, err := session.Query(ctx, conn, query+" LIMIT 1"); err != nil {
		return err
	} else if len(rows) > 0 {
		return errNotEmpty
	}
	if err := createExtensions(ctx, conn, extensions); err != nil {
		return err
	}
	return session.Exec(ctx, conn, prepare)
}

// recreate replaces a database with a copy of template0 that has the encoding and locale of config's database.
func recreate(ctx context.Context, config *pgconn.Config, name string) error {
	conn, err := connect(ctx, config, config.Database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if err := dropDatabases(ctx, conn, "datname = "+session.Literal(name)); err != nil {
		return err
	}
	rows, err := session.Query(ctx, conn, "SELECT format('ENCODING %s LC_COLLATE %L LC_CTYPE %L', encoding, datcollate, datctype) FROM pg_database WHERE datname = current_database()")
	if err != nil {
		return err
	}
	return session.Exec(ctx, conn, fmt.Sprintf("CREATE DATABASE %s TEMPLATE template0 IS_TEMPLATE %t %s", identifier(name), strings.HasPrefix(name, "template"), rows[0][0]))
}

// dropDatabases renames the databases first, because their names may be invalid in the session's encoding.
func dropDatabases(ctx context.Context, conn *pgconn.PgConn, where string) error {
	rows, err := session.Query(ctx, conn, `WITH renamed AS (
			UPDATE pg_database SET datname = 'everpage_dropped_' || oid, datistemplate = false WHERE `+where+` RETURNING oid, datname
		), subscriptions AS (DELETE FROM pg_subscription WHERE subdbid IN (SELECT oid FROM renamed))
		SELECT datname FROM renamed`)
	for i := 0; i < len(rows) && err == nil; i++ {
		err = session.Exec(ctx, conn, "DROP DATABASE "+identifier(rows[i][0])+" WITH (FORCE)")
	}
	return err
}

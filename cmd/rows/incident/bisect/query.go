package bisect

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// This file runs the user's query as of an LSN. Query.Ask serves Find. Query.Look serves All, which also needs the
// files that the answer depends on. Answers are compared as text; see answer.go.

// Query is a user's query, which runs on temporary clones.
type Query struct {
	SQL, Database string
	// Clone calls fn with the configuration of a superuser's connection to a server as of an LSN.
	Clone func(ctx context.Context, at pg.LSN, fn func(*pgconn.Config) error) error
}

// FindDatabase sets q.Database to the only database in which the query is valid at one of the LSNs. It chooses postgres
// if the query is valid there, or nowhere. The query is parsed, but not run.
func (q *Query) FindDatabase(ctx context.Context, lsns ...pg.LSN) (err error) {
	var found []string
	q.Database = "postgres"
	for _, at := range lsns {
		err = errors.Join(err, q.Clone(ctx, at, func(config *pgconn.Config) error {
			var all []string
			err := connected(ctx, config, func(conn *pgconn.PgConn) (err error) {
				all, err = session.Databases(ctx, conn)
				return err
			})
			for _, name := range all {
				err = errors.Join(err, connected(ctx, session.ForQuery(config, name), func(conn *pgconn.PgConn) error {
					if !slices.Contains(found, name) && q.isValid(ctx, conn) {
						found = append(found, name)
					}
					return nil
				}))
			}
			return err
		}))
		if slices.Contains(found, q.Database) {
			return nil
		}
	}
	switch {
	case err != nil:
		return fmt.Errorf("could not search all databases (--database selects one): %w", err)
	case len(found) > 1:
		return fmt.Errorf("the query is valid in several databases (%s): specify one with --database", strings.Join(found, ", "))
	case len(found) == 1:
		q.Database = found[0]
	}
	return nil
}

func (q *Query) isValid(ctx context.Context, conn *pgconn.PgConn) bool {
	sql, err := session.Encode(ctx, conn, q.SQL)
	if err == nil {
		_, err = conn.Prepare(ctx, "", sql, nil)
	}
	return err == nil
}

// Ask runs the query as of an LSN. Its answer is all rows as text, a line each.
func (q *Query) Ask(ctx context.Context, at pg.LSN) (answer string, err error) {
	err = q.inside(ctx, at, func(conn *pgconn.PgConn) error {
		answer, err = answerOf(ctx, conn, q.SQL)
		answer = session.Display(ctx, conn, answer)
		return err
	})
	if missing, ok := notThere(err); ok { // the database does not exist at this LSN
		return missing, nil
	}
	return answer, err
}

// undefined are the SQLSTATEs for a missing table, column, object, function, database or schema.
var undefined = []string{"42P01", "42703", "42704", "42883", "3D000", "3F000"}

// notThere turns the error for a missing object into an answer: it may be created later, or have been dropped.
func notThere(err error) (answer string, ok bool) {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || !slices.Contains(undefined, e.Code) {
		return "", false
	}
	return "ERROR: " + e.Message, true
}

// inside runs fn with a connection to a database as of an LSN.
func (q *Query) inside(ctx context.Context, at pg.LSN, fn func(*pgconn.PgConn) error) error {
	return q.Clone(ctx, at, func(c *pgconn.Config) error { return connected(ctx, session.ForQuery(c, q.Database), fn) })
}

func connected(ctx context.Context, config *pgconn.Config, fn func(*pgconn.PgConn) error) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return fn(conn)
}

// answerOf runs the query in a transaction that it leaves open, so that its locks tell what it has read. The answer is in
// the session's encoding.
func answerOf(ctx context.Context, conn *pgconn.PgConn, query string) (string, error) {
	query, err := session.Encode(ctx, conn, query)
	if err != nil {
		return "", err
	}
	ordered := isOrdered(ctx, conn, query)
	if err := session.Exec(ctx, conn, "BEGIN"); err != nil {
		return "", err
	}
	rows := conn.ExecParams(ctx, query, nil, nil, nil, nil).Read()
	if missing, ok := notThere(rows.Err); ok { // this answer depends only on the catalogs, so no locks are needed
		return missing, session.Exec(ctx, conn, "ROLLBACK; BEGIN; SET LOCAL search_path = pg_catalog")
	}
	if rows.Err != nil {
		return "", rows.Err
	}
	// The queries that follow are ours, and must not resolve to the user's objects.
	if err := session.Exec(ctx, conn, "SET LOCAL search_path = pg_catalog"); err != nil {
		return "", err
	}
	// A foreign server is reached only if the user asked for that, with --allow-network. So this fails only if the
	// query has read an unlogged table, whose rows are not in the WAL.
	if err := session.CheckRecoverable(ctx, conn, true); err != nil {
		return "", fmt.Errorf("cannot run the query against history: %w", err)
	}
	return formatRows(rows.Rows, ordered), nil
}

// readFiles lists the files of the tables that the transaction has locked, and those of the catalogs, because a view or
// a column may be redefined. Statistics and the like do not affect an answer.
//
// Its columns are the tablespace, the database and the file number, as WAL records name a file.
const readFiles = `SELECT CASE WHEN reltablespace = 0 THEN dattablespace ELSE reltablespace END, CASE WHEN relisshared THEN 0 ELSE d.oid END, pg_relation_filenode(c.oid)
	FROM pg_class c, pg_database d
	WHERE datname = current_database() AND pg_relation_filenode(c.oid) IS NOT NULL AND (c.oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid())
		OR relkind = 'r' AND relnamespace = 'pg_catalog'::regnamespace AND relname NOT IN ('pg_statistic', 'pg_statistic_ext_data', 'pg_depend', 'pg_shdepend', 'pg_description', 'pg_authid'))`

// Look runs the query as of an LSN, and finds out what its answer depends on.
func (q *Query) Look(ctx context.Context, at pg.LSN) (*Look, error) {
	look := &Look{On: map[pg.RelFileLocator]bool{}}
	err := q.inside(ctx, at, func(conn *pgconn.PgConn) (err error) {
		if look.Answer, err = answerOf(ctx, conn, q.SQL); err != nil {
			return err
		}
		rows := conn.ExecParams(ctx, readFiles, nil, nil, nil, nil).Read()
		for _, row := range rows.Rows {
			var f pg.RelFileLocator
			if _, err := fmt.Sscan(fmt.Sprintf("%s %s %s", row[0], row[1], row[2]), &f.Spc, &f.DB, &f.Rel); err != nil {
				return err
			}
			look.On[f] = true
		}
		look.Answer = session.Display(ctx, conn, look.Answer)
		return rows.Err
	})
	if missing, ok := notThere(err); ok { // the database does not exist, until a commit changes pg_database
		return &Look{Answer: missing, On: files{sharedCatalogs: true}}, nil
	}
	return look, err
}

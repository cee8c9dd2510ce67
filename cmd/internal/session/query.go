package session

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Exec runs one or more statements and discards their results.
func Exec(ctx context.Context, conn *pgconn.PgConn, sql string) error {
	_, err := conn.Exec(ctx, sql).ReadAll()
	return err
}

// Query runs one statement with text parameters and returns its rows as text. NULL is the empty string.
func Query(ctx context.Context, conn *pgconn.PgConn, sql string, parameters ...string) ([][]string, error) {
	args := make([][]byte, len(parameters))
	for i, p := range parameters {
		args[i] = append([]byte{}, p...) // nil would be NULL
	}
	res := conn.ExecParams(ctx, sql, args, nil, nil, nil).Read()
	rows := make([][]string, len(res.Rows))
	for i, row := range res.Rows {
		rows[i] = make([]string, len(row))
		for j, v := range row {
			rows[i][j] = string(v)
		}
	}
	return rows, res.Err
}

// Databases lists the databases that accept connections.
func Databases(ctx context.Context, conn *pgconn.PgConn) (names []string, err error) {
	// A connection limit of -2 marks a database whose DROP DATABASE was interrupted.
	rows, err := Query(ctx, conn, "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid")
	for _, row := range rows {
		names = append(names, row[0])
	}
	return names, err
}

// CheckRecoverable fails if the current transaction has touched an unlogged or a foreign table. Its locks tell,
// whether it got there through a partition, a view or a function. The search path must be pg_catalog.
func CheckRecoverable(ctx context.Context, conn *pgconn.PgConn, allowForeign bool) error {
	rows, err := Query(ctx, conn, `SELECT string_agg(format('%s table %s', CASE relkind WHEN 'f' THEN 'foreign' ELSE 'unlogged' END, oid::regclass), ', ' ORDER BY relname)
		FROM pg_class WHERE (relkind = 'f' AND NOT $1::bool OR relkind = 'r' AND relpersistence = 'u') AND oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid())`,
		strconv.FormatBool(allowForeign))
	if err == nil && rows[0][0] != "" {
		return fmt.Errorf("the rows of %s are not in the WAL", rows[0][0])
	}
	return err
}

var escapes = strings.NewReplacer(`\`, `\\`, `'`, `''`, "\n", `\n`, "\r", `\r`)

// Literal quotes text as an SQL string constant on one line, whatever standard_conforming_strings is. The text may be in
// any server encoding.
func Literal(text string) string {
	if strings.ContainsAny(text, "\\\n\r") {
		return "E'" + escapes.Replace(text) + "'"
	}
	return "'" + escapes.Replace(text) + "'"
}

// connectTimeout ends the wait for a database whose system catalogs a prepared transaction has locked.
const connectTimeout = 2 * time.Minute

// RollBackPrepared rolls back the prepared transactions of a private clone. They had not committed at the clone's LSN,
// so no visible row changes, and their locks would otherwise block readers for ever.
func RollBackPrepared(ctx context.Context, config *pgconn.Config) error {
	var databases [][]string
	err := withConn(ctx, config, config.Database, func(conn *pgconn.PgConn) (err error) {
		databases, err = Query(ctx, conn, "SELECT DISTINCT datname FROM pg_prepared_xacts JOIN pg_database ON datname = database WHERE datallowconn")
		return err
	})
	if err != nil {
		return err
	}
	for _, d := range databases {
		err := withConn(ctx, config, d[0], func(conn *pgconn.PgConn) error {
			ids, err := Query(ctx, conn, "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")
			for i := 0; i < len(ids) && err == nil; i++ {
				err = Exec(ctx, conn, "ROLLBACK PREPARED "+Literal(ids[i][0]))
			}
			return err
		})
		if err != nil && !Unsupported(err) { // nobody can read such a database, so its locks are in nobody's way
			return fmt.Errorf("could not roll back the prepared transactions of database %q, which may have locked its system catalogs: %w", d[0], err)
		}
	}
	return nil
}

func withConn(ctx context.Context, config *pgconn.Config, database string, fn func(*pgconn.PgConn) error) error {
	c := config.Copy()
	c.Database, c.ConnectTimeout = database, connectTimeout
	conn, err := pgconn.ConnectConfig(ctx, c)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return fn(conn)
}

// Package prove finds out whether a server that was started as of some moment is right: a sample of its relations, and the answer of a query. It knows no clones, but
// a window to choose from, and connections.
package prove

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// Connect opens a superuser's session at a database of the server.
type Connect func(ctx context.Context, database string) (*pgconn.PgConn, error)

// Result is what was checked, and what is wrong.
type Result struct {
	Relations int
	Bytes     int64
	Total     int64    // what Bytes would be without a limit
	Skipped   []string // could not be checked, which says nothing about them
	Failures  []string
}

// maxFailures is when a check has seen enough.
const maxFailures = 20

// Options say how much is checked.
type Options struct {
	Rand  *rand.Rand
	Bytes int64
	Time  time.Duration
	Step  func(done, total int64) // told of the bytes
	// Unsorted, if set, selects indexes that this machine may sort differently. amcheck would report them as damaged.
	Unsorted func(database, oid string) bool
}

// Check runs amcheck on a sample of all databases. An error says that the server could not be checked; what is wrong with it is in the result.
func Check(ctx context.Context, connect Connect, opt Options) (*Result, error) {
	res := &Result{}
	limited, cancel := context.WithTimeout(ctx, opt.Time)
	defer cancel()
	err := res.check(limited, connect, opt)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case limited.Err() != nil && res.Relations == 0:
		return nil, fmt.Errorf("nothing could be checked within %s; increase --sample-time, or reduce --sample", opt.Time)
	case limited.Err() != nil: // what was not checked says nothing
		return res, nil
	case err != nil && isDamage(err):
		res.Failures = append(res.Failures, err.Error())
		return res, nil
	case err == nil && res.Relations == 0:
		reasons := append([]string{"no relation could be checked; --sample may be too small"}, res.Skipped[:min(len(res.Skipped), 3)]...)
		return nil, errors.New(strings.Join(reasons, "; "))
	}
	return res, err
}

func (res *Result) check(ctx context.Context, connect Connect, opt Options) error {
	databases, err := databases(ctx, connect)
	if err != nil {
		return err
	}
	var all []Relation
	for _, database := range databases {
		list, err := relations(ctx, connect, database)
		if session.Unsupported(err) {
			res.Skipped = append(res.Skipped, SkippedDatabase(database, err))
		} else if err != nil {
			return fmt.Errorf("database %s: %w", database, err)
		}
		all = append(all, list...)
	}
	for _, r := range all {
		if r.Bytes > 0 {
			res.Total += r.Bytes + r.Beside
		}
	}
	if opt.Unsorted != nil {
		all = slices.DeleteFunc(all, func(r Relation) bool { return opt.Unsorted(r.Database, r.OID) })
	}
	sample := Sample(opt.Rand, all, opt.Bytes)
	total := int64(0)
	for _, p := range sample {
		total += p.reads()
	}
	slices.SortStableFunc(sample, func(a, b Part) int { return cmp.Compare(a.Database, b.Database) })
	for len(sample) > 0 && len(res.Failures) < maxFailures {
		n := slices.IndexFunc(sample, func(p Part) bool { return p.Database != sample[0].Database })
		if n < 0 {
			n = len(sample)
		}
		if err := res.database(ctx, connect, sample[:n], func() { opt.Step(res.Bytes, total) }); err != nil {
			return fmt.Errorf("database %s: %w", sample[0].Database, err)
		}
		sample = sample[n:]
	}
	return nil
}

// SkippedDatabase says why this machine cannot open a database; see session.Unsupported.
func SkippedDatabase(name string, err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return strings.TrimSpace(fmt.Sprintf("database %s: %s. %s", name, e.Message, e.Detail))
	}
	return fmt.Sprintf("database %s: %v", name, err)
}

// database checks relations of one database.
func (res *Result) database(ctx context.Context, connect Connect, sample []Part, step func()) error {
	conn, err := connect(ctx, sample[0].Database)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	schema, err := amcheck(ctx, conn)
	if err != nil {
		return err
	}
	for _, p := range sample {
		found, err := p.check(ctx, conn, schema)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && isDamage(err):
			found = []string{err.Error()}
		case err != nil:
			res.Skipped = append(res.Skipped, fmt.Sprintf("%s.%s: %v", p.Database, p.Name, err))
			if conn.IsClosed() {
				return err
			}
			continue
		}
		for _, f := range found {
			res.Failures = append(res.Failures, fmt.Sprintf("%s.%s: %s", p.Database, p.Name, f))
		}
		res.Relations++
		res.Bytes += p.reads()
		step()
		if conn.IsClosed() || len(res.Failures) >= maxFailures {
			return nil
		}
	}
	return nil
}

// check asks amcheck about one relation.
func (p Part) check(ctx context.Context, conn *pgconn.PgConn, schema string) (found []string, err error) {
	if p.Index {
		sql := fmt.Sprintf("SELECT %s.bt_index_check(%s::regclass, %t)", schema, p.OID, !p.Alone)
		if err = session.Exec(ctx, conn, sql); err != nil && !isDamage(err) {
			if failed := setSearchPaths(ctx, conn, p.OID); failed == nil {
				err = session.Exec(ctx, conn, sql)
			}
		}
		return nil, err
	}
	rows, err := session.Query(ctx, conn, fmt.Sprintf("SELECT blkno, offnum, msg FROM %s.verify_heapam(relation => %s::regclass, check_toast => true, startblock => %d, endblock => %d) LIMIT 3",
		schema, p.OID, p.First, p.Last))
	for _, row := range rows {
		found = append(found, fmt.Sprintf("block %s, item %s: %s", row[0], row[1], row[2]))
	}
	return found, err
}

// searchPathsQuery makes an ALTER FUNCTION for each user-defined function of an index that has no search path of its own.
// The path is the one that the table's owner would have in this database, followed by the table's and the function's schemas.
const searchPathsQuery = `SELECT format('SELECT pg_catalog.set_config(''search_path'', %L, true); ALTER FUNCTION %s SET search_path FROM CURRENT',
		concat_ws(', ', coalesce(
			(SELECT nullif(substr(item, length('search_path=') + 1), '') FROM pg_db_role_setting, unnest(setconfig) item
				WHERE item LIKE 'search_path=%' AND setrole IN (0, relowner) AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
				ORDER BY setrole DESC, setdatabase DESC LIMIT 1),
			(SELECT nullif(setting, '') FROM pg_file_settings WHERE name = 'search_path' ORDER BY seqno DESC LIMIT 1),
			'"$user", public'), relnamespace::regnamespace, pronamespace::regnamespace), p.oid::regprocedure)
	FROM pg_class c, pg_proc p
	WHERE c.oid = $1::oid AND NOT EXISTS (SELECT FROM unnest(proconfig) item WHERE item LIKE 'search_path=%') AND p.oid IN (
		SELECT coalesce(oprcode::oid, refobjid) FROM pg_depend LEFT JOIN pg_operator o ON refclassid = 'pg_operator'::regclass AND o.oid = refobjid
		WHERE classid = 'pg_class'::regclass AND objid = c.oid AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass))`

// setSearchPaths lets the functions of an index find what they call by unqualified names. The session's own path would
// not do: newer releases of amcheck restrict it. The server is a private clone, and amcheck runs them as the table's owner.
func setSearchPaths(ctx context.Context, conn *pgconn.PgConn, index string) error {
	rows, err := session.Query(ctx, conn, searchPathsQuery, index)
	for i := 0; i < len(rows) && err == nil; i++ {
		err = session.Exec(ctx, conn, rows[i][0])
	}
	return err
}

// amcheck makes the extension if the database has none, or an old one, and returns its schema.
func amcheck(ctx context.Context, conn *pgconn.PgConn) (string, error) {
	for _, sql := range []string{"CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA pg_catalog", "ALTER EXTENSION amcheck UPDATE"} {
		_, err := session.Query(ctx, conn, sql)
		const undefinedFile, notSupported = "58P01", "0A000"
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && (e.Code == undefinedFile || e.Code == notSupported) && strings.Contains(e.Message, "amcheck") {
			return "", &NoAmcheckError{e}
		}
		if err != nil {
			return "", err
		}
	}
	rows, err := session.Query(ctx, conn, "SELECT quote_ident(nspname) FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace WHERE extname = 'amcheck'")
	if err != nil || len(rows) != 1 {
		return "", errors.Join(err, errors.New("could not find extension amcheck after creating it"))
	}
	return rows[0][0], nil
}

// NoAmcheckError says that this machine's server has no amcheck.
type NoAmcheckError struct{ Why error }

func (e *NoAmcheckError) Error() string {
	return fmt.Sprintf("extension amcheck is required but not available: %v; install it (on Red Hat, package postgresql-contrib)", e.Why)
}

// Unwrap gives the reason.
func (e *NoAmcheckError) Unwrap() error { return e.Why }

// databases are those that take connections.
func databases(ctx context.Context, connect Connect) (list []string, err error) {
	conn, err := connect(ctx, "")
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	return session.Databases(ctx, conn)
}

// relations are the tables and B-trees of a database that have contents to check. Unlogged ones are empty as of any moment.
func relations(ctx context.Context, connect Connect, database string) (list []Relation, err error) {
	conn, err := connect(ctx, database)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	rows, err := session.Query(ctx, conn, `SELECT c.oid, c.oid::regclass, relkind = 'i', pg_relation_size(c.oid), coalesce(pg_relation_size(coalesce(indrelid, nullif(reltoastrelid, 0))), 0)
		FROM pg_class c JOIN pg_am a ON a.oid = relam LEFT JOIN pg_index ON indexrelid = c.oid
		WHERE relpersistence = 'p' AND (amname = 'heap' AND relkind IN ('r', 'm', 't') OR amname = 'btree' AND relkind = 'i' AND indisvalid AND indisready) ORDER BY c.oid`)
	for _, row := range rows {
		r := Relation{Database: database, OID: row[0], Name: session.Display(ctx, conn, row[1]), Index: row[2] == "t"}
		var errs [2]error
		r.Bytes, errs[0] = strconv.ParseInt(row[3], 10, 64)
		r.Beside, errs[1] = strconv.ParseInt(row[4], 10, 64)
		if err := errors.Join(errs[:]...); err != nil {
			return nil, err
		}
		list = append(list, r)
	}
	return list, err
}

// Ask runs the user's query, and returns why its answer is a failure, if it is one. An error says that the query cannot be
// answered as of a past moment.
func Ask(ctx context.Context, conn *pgconn.PgConn, sql string) (failure string, err error) {
	const boolean = 16 // BOOLOID
	if sql, err = session.Encode(ctx, conn, sql); err == nil {
		err = session.Exec(ctx, conn, "BEGIN")
	}
	if err != nil {
		return "", err
	}
	res := conn.ExecParams(ctx, sql, nil, nil, nil, nil).Read()
	if session.Unsupported(res.Err) {
		return "", res.Err
	}
	if res.Err != nil {
		return "the query failed: " + res.Err.Error(), nil
	}
	for _, row := range res.Rows {
		if len(row) > 0 && res.FieldDescriptions[0].DataTypeOID == boolean && string(row[0]) == "f" {
			if err := errors.Join(session.Exec(ctx, conn, "SET search_path = pg_catalog"), session.CheckRecoverable(ctx, conn, true)); err != nil {
				return "", err
			}
			return strings.TrimSuffix("the query returned false: "+string(bytes.Join(row[1:], []byte(" | "))), ": "), nil
		}
	}
	return "", nil
}

// isDamage tells whether an error speaks of what is on the disk, or of a server that ended. Others come from the users' functions in indexes, or from a
// library or locale that this machine lacks.
func isDamage(err error) bool {
	if _, ok := errors.AsType[*NoAmcheckError](err); ok || session.Unsupported(err) {
		return false
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	return !ok || strings.HasPrefix(e.Code, "XX") || strings.HasPrefix(e.Code, "58") || strings.HasPrefix(e.Code, "57P")
}

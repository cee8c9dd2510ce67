// Package rescue copies a table from a server of the past into a script or into another database. The result has exactly
// the rows that pg_dump would write for that table and its partitions, or the copy fails and changes nothing.
package rescue

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// Request names the table and says how its rows are written. Names are in UTF-8.
type Request struct {
	Table string // NAME or SCHEMA.NAME, quoted as in SQL where needed
	As    string // the name of the target table, unquoted, in the source table's schema; empty means NAME_rescued

	Append          bool // the target table exists
	AllowDuplicates bool // append even if no unique key identifies the rows that the target already has
	SkipConflicts   bool // keep the target's version of a row or large object that differs, instead of failing
}

// Result reports what was copied. Its texts are in UTF-8.
type Result struct {
	Table        string `json:"table"`
	As           string `json:"as"`
	Rows         int64  `json:"rows"`    // written
	Present      int64  `json:"present"` // not written, because the target had an identical row
	Skipped      int64  `json:"skipped"` // not written, because a different row of the target has the same key
	LargeObjects int64  `json:"large_objects"`

	Needs  []string `json:"needs"`   // types that the target database must have
	Lacks  []string `json:"lacks"`   // parts of the definition that are not copied
	UsedBy []string `json:"used_by"` // views and foreign keys that referred to the original
	Notes  []string `json:"notes"`
}

// NotFoundError says that there was no such table.
type NotFoundError struct{ Table string }

func (e *NotFoundError) Error() string {
	return "table " + e.Table + " did not exist at the recovery target"
}

// sink receives the statements and rows of one transaction.
type sink interface {
	exec(ctx context.Context, sql string) error
	// copy adds the rows that query returns on the source to the given columns of a table, and returns their number.
	copy(ctx context.Context, table string, columns []string, query string) (int64, error)
}

// job is one rescue. Its texts are in the encoding of the source's session.
type job struct {
	Request
	source *source
	table  *table
	sink   sink
	result Result
}

// run describes the table, and calls load inside a transaction of the sink.
func run(ctx context.Context, from *pgconn.PgConn, encoding string, r Request, to sink, load func(*job, context.Context) error) (_ *Result, err error) {
	j := &job{Request: r, source: &source{from}, sink: to}
	defer func() { err = j.source.displayError(ctx, err) }()
	if err := session.Exec(ctx, from, "SET client_encoding = "+session.Literal(encoding)); err != nil {
		return nil, err
	}
	if j.table, err = j.source.describe(ctx, r.Table); err != nil {
		return nil, err
	}
	if err := j.chooseName(ctx); err != nil {
		return nil, err
	}
	if err := to.exec(ctx, begin(encoding)); err != nil {
		return nil, err
	}
	if err := load(j, ctx); err != nil {
		return nil, err
	}
	if err := j.copyLargeObjects(ctx); err != nil {
		return nil, err
	}
	// A view's functions may have read tables that its plan did not name.
	if err := j.source.checkRecoverable(ctx, j.table); err != nil {
		return nil, err
	}
	if err := to.exec(ctx, "COMMIT"); err != nil {
		return nil, err
	}
	return j.report(ctx), nil
}

// begin starts the target's transaction, with settings that read the source's values back exactly. The role stays the one
// that the user's connection has: it owns the new table.
func begin(encoding string) string {
	settings := session.Formats()
	maps.Copy(settings, map[string]string{
		"client_encoding": encoding, "search_path": "pg_catalog", "row_security": "off", "statement_timeout": "0", "idle_in_transaction_session_timeout": "0",
	})
	sql := "BEGIN ISOLATION LEVEL READ COMMITTED;\n"
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		sql += fmt.Sprintf("SET LOCAL %s = %s;\n", name, session.Literal(settings[name]))
	}
	return sql + do(`BEGIN
    PERFORM set_config(name, '0', true) FROM pg_settings WHERE name = 'transaction_timeout';
    PERFORM set_config(name, '10s', true) FROM pg_settings WHERE name = 'lock_timeout' AND setting = '0';
END`)
}

// withUserPath runs fn under the session's own search path. Functions in constraints, indexes and views may need it.
func withUserPath(exec func(sql string) error, fn func() error) error {
	if err := exec("SET LOCAL search_path TO DEFAULT"); err != nil {
		return err
	}
	if err := fn(); err != nil {
		return err
	}
	return exec("SET LOCAL search_path = pg_catalog")
}

// onRows runs fn, whose statements touch rows of the target, under the target's own search path.
func (j *job) onRows(ctx context.Context, fn func() error) error {
	return withUserPath(func(sql string) error { return j.sink.exec(ctx, sql) }, fn)
}

// copyRows copies the given columns of all rows into a table.
func (j *job) copyRows(ctx context.Context, into string, columns []column) (rows int64, err error) {
	err = j.onRows(ctx, func() error {
		return j.source.reading(ctx, j.table, func() (err error) {
			rows, err = j.sink.copy(ctx, into, names(columns), j.table.query(columns))
			return err
		})
	})
	return rows, err
}

// create makes the target table and fills it. No role can read it that could not read all rows of the original, whatever
// the target's default privileges are.
func (j *job) create(ctx context.Context) (err error) {
	sql := fmt.Sprintf("CREATE TABLE %s (%s\n);\n", j.target(), definitions(j.table.columns))
	sql += do(fmt.Sprintf(`DECLARE
    rescued regclass := %s;
    readers text[] := ARRAY[%s]::text[];
    who text;
BEGIN
    FOR who IN SELECT DISTINCT %s FROM pg_class, aclexplode(relacl) WHERE oid = rescued AND grantee <> relowner LOOP
        IF NOT readers && ARRAY[who, 'PUBLIC'] THEN
            EXECUTE format('REVOKE ALL ON %%s FROM %%s', rescued, who);
        END IF;
    END LOOP;
END`, session.Literal(j.target()), literals(j.table.readers), granteeName))
	if err := j.sink.exec(ctx, sql); err != nil {
		return err
	}
	if j.result.Rows, err = j.copyRows(ctx, j.target(), j.table.columns); err != nil || !j.table.rowSecurity {
		return err
	}
	j.note("row security is enabled on the new table, as on the original; it has no policy, so only its owner sees rows")
	return j.sink.exec(ctx, "ALTER TABLE "+j.target()+" ENABLE ROW LEVEL SECURITY")
}

const (
	suffix  = "_rescued" // of the default name of the target table
	maxName = 63         // bytes, at which PostgreSQL truncates an identifier
)

// chooseName sets j.As. The default shortens the table's name where needed, never the suffix.
func (j *job) chooseName(ctx context.Context) (err error) {
	if given := j.As; given != "" {
		if j.As, err = session.Encode(ctx, j.source.conn, given); err != nil || j.As == j.table.name {
			return err
		}
		switch j.As = strings.TrimPrefix(j.As, j.table.schema+"."); {
		case j.As == "" || j.As != j.table.name && strings.Contains(j.As, "."):
			return fmt.Errorf("--as %s is not a table name in schema %s: the rows go into the schema of the original", given, j.table.schema)
		case len(j.As) > maxName:
			return fmt.Errorf("the name %q is longer than %d bytes: choose a shorter one for --as", given, maxName)
		}
		return nil
	}
	stem, err := j.source.shorten(ctx, j.table.name, maxName-len(suffix))
	j.As = stem + suffix
	return err
}

func (j *job) target() string { return pgx.Identifier{j.table.schema, j.As}.Sanitize() }

func (j *job) note(text string) { j.result.Notes = append(j.result.Notes, text) }

// report completes the result.
func (j *job) report(ctx context.Context) *Result {
	t, r := j.table, j.result
	all := func(texts []string) []string {
		out := make([]string, len(texts))
		for i, text := range texts {
			out[i] = session.Display(ctx, j.source.conn, text)
		}
		return out
	}
	if len(t.children) > 0 {
		r.Notes = append(r.Notes, "rows of the tables that inherit from it are not included; rescue each of them by name: "+strings.Join(t.children, ", "))
	}
	r.Table, r.As = session.Display(ctx, j.source.conn, t.schema+"."+t.name), session.Display(ctx, j.source.conn, t.schema+"."+j.As)
	r.Needs, r.Lacks, r.UsedBy, r.Notes = all(t.needs), all(t.lacks), all(t.usedBy), all(r.Notes)
	return &r
}

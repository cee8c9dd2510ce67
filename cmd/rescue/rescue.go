// Package rescue brings a table of the past back, beside the one of today.
package rescue

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Table is a table of the past, as far as another database can have it.
type Table struct {
	Schema, Name string
	Columns      []Column
	// Needs are types that another database must have, and Lacks what a copy does not bring along: keys, indexes, triggers, defaults, sequences.
	Needs, Lacks []string
	// UsedBy are the views and foreign keys that referred to the table. They don't refer to a copy.
	UsedBy []string
}

// Column is a column and its type, as SQL.
type Column struct {
	Name, Type string
	Generated  bool // a table that has it already makes its values by itself
}

// NotFoundError says that there was no such table.
type NotFoundError struct{ Table string }

func (e *NotFoundError) Error() string { return "there was no table " + e.Table + " at that moment" }

// values runs a query whose parameters are text, and returns its rows.
func values(ctx context.Context, conn *pgconn.PgConn, sql string, parameters ...string) ([][][]byte, error) {
	args := make([][]byte, len(parameters))
	for i, p := range parameters {
		args[i] = []byte(p)
	}
	r := conn.ExecParams(ctx, sql, args, nil, nil, nil).Read()
	return r.Rows, r.Err
}

// Describe looks a table up: NAME or SCHEMA.NAME, quoted as in SQL where needed.
func Describe(ctx context.Context, conn *pgconn.PgConn, name string) (*Table, error) {
	// A table that the search path does not lead to is meant if no other one has the name.
	rows, err := values(ctx, conn, `SELECT n.nspname, c.relname, c.oid, c.relpersistence FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind IN ('r', 'p', 'v', 'm') AND c.oid = coalesce(to_regclass($1), (SELECT min(oid::bigint)::oid FROM pg_class
			WHERE ARRAY[relname::text] = parse_ident($1) AND relkind IN ('r', 'p', 'v', 'm') HAVING count(*) = 1))`, name)
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, &NotFoundError{name}
	}
	if string(rows[0][3]) == "u" {
		return nil, fmt.Errorf("%s is unlogged: what it held is not in the WAL, and nothing of it can come back", name)
	}
	// From here on nothing of the source's users is run: they might have made operators for us.
	if err := exec(ctx, conn, "SET search_path = pg_catalog"); err != nil {
		return nil, err
	}
	t := &Table{Schema: string(rows[0][0]), Name: string(rows[0][1])}
	oid := string(rows[0][2])
	if rows, err = values(ctx, conn, `SELECT attname, format_type(atttypid, atttypmod), typnamespace <> 'pg_catalog'::regnamespace, attgenerated <> ''
		FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum`, oid); err != nil {
		return nil, err
	}
	for _, r := range rows {
		t.Columns = append(t.Columns, Column{string(r[0]), string(r[1]), string(r[3]) == "t"})
		if string(r[2]) == "t" {
			t.Needs = append(t.Needs, "type "+string(r[1]))
		}
	}
	if rows, err = values(ctx, conn, `SELECT 'constraint ' || conname || ': ' || pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = $1::oid
		UNION ALL SELECT 'index: ' || pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid = $1::oid AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = indexrelid AND contype <> 'f')
		UNION ALL SELECT format('%s %I: %s', CASE attgenerated WHEN '' THEN 'default of' ELSE 'generated column' END, attname, pg_get_expr(adbin, adrelid))
			FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE adrelid = $1::oid
		UNION ALL SELECT format('sequence of %I: %s', attname, seqrelid::regclass)
			FROM pg_depend JOIN pg_sequence ON seqrelid = objid JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
			WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = $1::oid
		UNION ALL SELECT 'trigger: ' || pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = $1::oid AND NOT tgisinternal ORDER BY 1`, oid); err != nil {
		return nil, err
	}
	for _, r := range rows {
		t.Lacks = append(t.Lacks, string(r[0]))
	}
	if rows, err = values(ctx, conn, `SELECT format('constraint %I of %s: %s', conname, conrelid::regclass, pg_get_constraintdef(oid))
			FROM pg_constraint WHERE confrelid = $1::oid AND conrelid <> confrelid
		UNION SELECT 'view ' || ev_class::regclass FROM pg_depend JOIN pg_rewrite r ON r.oid = objid
			WHERE classid = 'pg_rewrite'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = $1::oid AND ev_class <> refobjid AND rulename = '_RETURN'
		ORDER BY 1`, oid); err != nil {
		return nil, err
	}
	for _, r := range rows {
		t.UsedBy = append(t.UsedBy, string(r[0]))
	}
	return t, nil
}

// from is the table's name in SQL, with all of its rows.
func (t *Table) from() string { return pgx.Identifier{t.Schema, t.Name}.Sanitize() }

func (t *Table) columns() string {
	names := make([]string, len(t.Columns))
	for i, c := range t.Columns {
		names[i] = pgx.Identifier{c.Name}.Sanitize()
	}
	return strings.Join(names, ", ")
}

// create makes the statement for a table of another name with the same columns.
func (t *Table) create(as string) string {
	list := make([]string, len(t.Columns))
	for i, c := range t.Columns {
		list[i] = "\n    " + pgx.Identifier{c.Name}.Sanitize() + " " + c.Type
	}
	return fmt.Sprintf("CREATE TABLE %s (%s\n)", t.named(as), strings.Join(list, ","))
}

func (t *Table) named(as string) string { return pgx.Identifier{t.Schema, as}.Sanitize() }

func (t *Table) copyOut() string {
	return fmt.Sprintf("COPY (SELECT %s FROM %s) TO STDOUT", t.columns(), t.from())
}

// Script writes the table as a script for psql, with COPY or with an INSERT for each row. It returns the number of rows.
func (t *Table) Script(ctx context.Context, conn *pgconn.PgConn, w io.Writer, as string, inserts bool) (int64, error) {
	if _, err := fmt.Fprintf(w, "BEGIN;\nSET LOCAL client_encoding = 'UTF8';\n%s;\n", t.create(as)); err != nil {
		return 0, err
	}
	var rows int64
	if inserts {
		parts := make([]string, len(t.Columns))
		for i, c := range t.Columns {
			parts[i] = "quote_nullable(" + pgx.Identifier{c.Name}.Sanitize() + "::text)"
		}
		head := strings.ReplaceAll(fmt.Sprintf("INSERT INTO %s (%s) VALUES (", t.named(as), t.columns()), "'", "''")
		// COPY would escape backslashes and line ends, so the rows come one by one.
		r := conn.ExecParams(ctx, fmt.Sprintf("SELECT '%s' || %s || ');' FROM %s", head, strings.Join(parts, " || ', ' || "), t.from()), nil, nil, nil, nil)
		for r.NextRow() {
			rows++
			if _, err := fmt.Fprintf(w, "%s\n", r.Values()[0]); err != nil {
				return rows, errors.Join(err, conn.Close(ctx))
			}
		}
		if _, err := r.Close(); err != nil {
			return rows, err
		}
	} else {
		if _, err := fmt.Fprintf(w, "COPY %s (%s) FROM stdin;\n", t.named(as), t.columns()); err != nil {
			return 0, err
		}
		tag, err := conn.CopyTo(ctx, w, t.copyOut())
		if err != nil {
			return 0, err
		}
		rows = tag.RowsAffected()
		if _, err := fmt.Fprintln(w, `\.`); err != nil {
			return rows, err
		}
	}
	_, err := fmt.Fprintln(w, "COMMIT;")
	return rows, err
}

// Into copies the table into another database, in one transaction: into a new table, or into one that exists. It returns the number of rows.
func (t *Table) Into(ctx context.Context, from, to *pgconn.PgConn, as string, existing bool) (rows int64, err error) {
	if err := exec(ctx, to, "BEGIN"); err != nil {
		return 0, err
	}
	if existing {
		plain := *t
		plain.Columns = slices.DeleteFunc(slices.Clone(t.Columns), func(c Column) bool { return c.Generated })
		t = &plain
	} else {
		if err := exec(ctx, to, t.create(as)); err != nil {
			return 0, err
		}
	}
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		_, err := from.CopyTo(ctx, w, t.copyOut())
		sent <- errors.Join(err, w.CloseWithError(err))
	}()
	tag, err := to.CopyFrom(ctx, r, fmt.Sprintf("COPY %s (%s) FROM STDIN", t.named(as), t.columns()))
	r.CloseWithError(err)
	if err := errors.Join(err, <-sent); err != nil {
		return 0, err
	}
	return tag.RowsAffected(), exec(ctx, to, "COMMIT")
}

func exec(ctx context.Context, conn *pgconn.PgConn, sql string) error {
	_, err := conn.Exec(ctx, sql).ReadAll()
	return err
}

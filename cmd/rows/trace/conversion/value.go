package conversion

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/pg"
)

// This file prints, evaluates and casts values in a clone. A value travels as the text that its type prints, and nil is
// NULL.

func quote(names ...string) string { return pgx.Identifier(names).Sanitize() }

// literal returns a value as an SQL expression of type text.
func literal(value []byte) string {
	if value == nil {
		return "NULL::text"
	}
	return session.Literal(string(value)) + "::text"
}

// printed returns an expression for the text of a column. A cast to text would differ for some types, and IS NULL also
// holds for a composite value whose fields are NULL.
func printed(name string) string {
	return fmt.Sprintf(`(CASE WHEN num_nulls(%[1]s) = 0 THEN concat(%[1]s) END COLLATE "C")`, quote(name))
}

// evaluate returns the value of an expression. The functions that it calls run under the database's search path.
func evaluate(ctx context.Context, conn *pgconn.PgConn, expression string) ([]byte, error) {
	const sql = "BEGIN READ ONLY; SET LOCAL search_path TO DEFAULT; SELECT v, pg_catalog.num_nulls(v) FROM (SELECT %s) s (v); ROLLBACK"
	results, err := conn.Exec(ctx, fmt.Sprintf(sql, expression)).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("could not evaluate %s: %w", expression, err)
	}
	row := results[2].Rows[0] // of the SELECT
	if string(row[1]) != "0" {
		return nil, nil
	}
	return append([]byte{}, row[0]...), nil
}

// printStored returns the text of a stored value, at a position of the column's period. NULL needs no clone.
func (r *Reader) printStored(ctx context.Context, c column, at pg.LSN, content []byte) ([]byte, error) {
	if content == nil {
		return nil, nil
	}
	sessions, err := r.connectToClones(ctx, position{c.database, at})
	if err != nil {
		return nil, err
	}
	texts, err := sessions[0].Print(ctx, []tabledef.Attribute{c.Attribute}, [][][]byte{{content}})
	if err != nil {
		return nil, err
	}
	return texts[0][0], nil
}

// typeName returns the name of a column's type with its modifier, or "" if the clone lacks the type.
func typeName(ctx context.Context, conn *pgconn.PgConn, c column) (string, error) {
	rows, err := session.Query(ctx, conn, "SELECT format_type(oid, $2) FROM pg_type WHERE oid = $1", fmt.Sprint(c.Type), fmt.Sprint(c.Modifier))
	if err != nil || len(rows) == 0 {
		return "", err
	}
	return rows[0][0], nil
}

// createCast creates a temporary function that casts a value between the types of two columns, and returns a builder of
// calls. The result is NULL where the cast fails.
//
// It is the cast of sqlscript.Converter, but accepts a loss such as rounding: a witness whose 2.4 became 2 agrees with it.
// A type that is not built in may be gone, so its values are cast from their text.
func createCast(ctx context.Context, conn *pgconn.PgConn, name string, from, to column) (func(value string) string, error) {
	if from.sameType(to) {
		return func(value string) string { return value }, nil
	}
	types := []column{to}
	if from.Type < pg.FirstNormalOid {
		types = []column{from, to}
	}
	cast := "v"
	for _, c := range types {
		typ, err := typeName(ctx, conn, c)
		if err != nil {
			return nil, err
		}
		cast += "::" + typ
	}
	function := "pg_temp.cast_" + name
	body := "BEGIN RETURN pg_catalog.concat(" + cast + "); EXCEPTION WHEN OTHERS THEN RETURN NULL; END"
	err := session.Exec(ctx, conn, "CREATE OR REPLACE FUNCTION "+function+"(v text) RETURNS text LANGUAGE plpgsql STRICT AS "+session.Literal(body))
	return func(value string) string { return function + "(" + value + ")" }, err
}

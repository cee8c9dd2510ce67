package rescue

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file turns lists of columns into pieces of SQL.

func (c column) quoted() string { return pgx.Identifier{c.name}.Sanitize() }

// quotedNames returns the quoted names of columns.
func quotedNames(columns []column) []string {
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = c.quoted()
	}
	return list
}

// fields lists some columns of a row, such as p."a", p."b".
func fields(row string, columns []column) string {
	return row + "." + strings.Join(quotedNames(columns), ", "+row+".")
}

// rowDigest returns an SQL expression that hashes the text of some columns of a row. Rows are compared as text because some
// types have no equality, and others call different values equal.
func rowDigest(row string, columns []column) string {
	values := ""
	if len(columns) > 0 {
		values = fields(row, columns)
	}
	return "pg_catalog.sha256(pg_catalog.convert_to(ROW(" + values + ")::pg_catalog.text, pg_catalog.getdatabaseencoding()))"
}

// printed returns an SQL expression for the text of a value, which compares bytewise.
func printed(value string) string { return "(" + value + `::pg_catalog.text COLLATE "C")` }

// rawNames returns the unquoted names of columns.
func rawNames(columns []column) (list []string) {
	for _, c := range columns {
		list = append(list, c.name)
	}
	return list
}

// definitions is the column list of CREATE TABLE.
func definitions(columns []column) string {
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = "\n    " + c.quoted() + " " + c.typ
	}
	return strings.Join(list, ",")
}

// withColumns is a table with its column list, as COPY and INSERT take it. SQL has no empty column list.
func withColumns(table string, columns []string) string {
	if len(columns) == 0 {
		return table
	}
	return table + " (" + strings.Join(columns, ", ") + ")"
}

// checkColumns returns a statement that fails unless a table of the destination has the given columns of the source, and
// generates those that were generated. Another type could round a value or shift it in time without an error, so only
// other integer types and longer strings are accepted.
//
// In the SQL, was and today are the names of a column's two types. The atttypmod of varchar(n) is n + 4, and is negative
// if there is no limit.
func checkColumns(table string, columns []column, advice string) string {
	var was, types, generated []string
	for _, c := range columns {
		was, types, generated = append(was, c.name), append(types, c.typ), append(generated, fmt.Sprint(c.generated))
	}
	return sqlscript.Do(fmt.Sprintf(`DECLARE
    target regclass := %s;
    c record;
BEGIN
    FOR c IN SELECT * FROM unnest(ARRAY[%s]::name[], ARRAY[%s]::text[], ARRAY[%s]::bool[]) old (name, was, generated)
        WHERE NOT EXISTS (SELECT FROM pg_attribute, format_type(atttypid, atttypmod) today
            WHERE attrelid = target AND attname = name AND (attgenerated <> '' OR NOT generated)
                AND (today = was OR ARRAY[today, was] <@ '{smallint,integer,bigint}' OR was ~ '^(text|character varying([(][0-9]+[)])?)$'
                    AND atttypid IN ('text'::regtype, 'varchar'::regtype) AND (atttypmod < 0 OR atttypmod - 4 >= substring(was, '[0-9]+')::numeric)))
    LOOP
        RAISE 'column %% of %%, which was of type %%, has been altered or dropped since: %%', quote_ident(c.name), target, c.was, %s;
    END LOOP;
END`, session.Literal(table), sqlscript.Literals(was), sqlscript.Literals(types), sqlscript.Literals(generated), session.Literal(advice)))
}

// firstColumn returns the first column of a query's rows.
func firstColumn(rows [][]string, err error) ([]string, error) {
	list := make([]string, len(rows))
	for i, r := range rows {
		list[i] = r[0]
	}
	return list, err
}

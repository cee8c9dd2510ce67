package sqlscript

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// This file builds three kinds of test for the destination: whether a number is in a set, whether a value survives a
// change of type, and whether a query still has the result that it had when the SQL was written.

// Ranges is a set of numbers, as half-open intervals.
type Ranges [][2]int64

// Add adds a number.
func (r *Ranges) Add(n int64) { r.AddRange(n, n+1) }

// AddRange adds the interval [from, to). If that continues the last interval, the two are merged.
func (r *Ranges) AddRange(from, to int64) {
	if last := len(*r) - 1; last >= 0 && (*r)[last][1] == from {
		(*r)[last][1] = to
	} else {
		*r = append(*r, [2]int64{from, to})
	}
}

// Has returns an SQL condition: the bigint expression n is in the set.
func (r Ranges) Has(n string) string {
	var list []string
	for _, bounds := range r {
		list = append(list, fmt.Sprintf("[%d,%d)", bounds[0], bounds[1]))
	}
	if list == nil {
		return "false"
	}
	return fmt.Sprintf("(%s OPERATOR(pg_catalog.<@) '{%s}'::pg_catalog.int8multirange)", n, strings.Join(list, ", "))
}

// Converter returns a statement that creates a function. That takes the text v of a value of type from, and returns its
// text in type to, or NULL if the cast fails or changes the value. From numeric to integer, '2.0' becomes '2', and '2.4'
// becomes NULL. What counts as unchanged depends on the old type:
//
//   - For a built-in type, casting the result back must print as v. A numeric need only be equal, whatever its scale.
//   - Any other type, whose name has a schema, may be gone. So v is cast directly, and must print the same afterwards.
//   - No date or time may gain or lose a time zone.
func Converter(name, from, to string) string {
	value, same := "v::"+to, "pg_catalog.concat(v::"+to+") = v"
	if !strings.Contains(from, ".") {
		value = "v::" + from + "::" + to
		same = fmt.Sprintf("pg_catalog.concat(%s::%s) = v", value, from)
		if strings.HasPrefix(from, "numeric") {
			same = fmt.Sprintf("%s::%s OPERATOR(pg_catalog.=) v::%[2]s", value, from)
		}
	}
	temporal := func(typ string) bool { return strings.HasPrefix(typ, "time") || strings.HasPrefix(typ, "date") }
	if temporal(from) && temporal(to) && strings.Contains(from, " with time zone") != strings.Contains(to, " with time zone") {
		same = "false" // the time zone of the conversion is not known
	}
	return fmt.Sprintf("CREATE OR REPLACE FUNCTION %s(v text) RETURNS text LANGUAGE plpgsql STRICT AS %s;\n", name, session.Literal(fmt.Sprintf(
		"BEGIN RETURN CASE WHEN %s THEN pg_catalog.concat(%s) END; "+
			"EXCEPTION WHEN data_exception OR integrity_constraint_violation OR cannot_coerce THEN RETURN NULL; END", same, value)))
}

// SameResult runs a query, and returns an SQL condition that holds as long as the query returns the same rows, in any
// order. The condition runs the query again, and compares a hash of its result.
func SameResult(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	digest := `(SELECT sha256(convert_to(coalesce(string_agg(q::text, '' ORDER BY q::text COLLATE "C"), ''), getdatabaseencoding()))
		FROM (` + sql + `) q)`
	sum, err := session.Query(ctx, conn, "SELECT "+digest)
	if err != nil {
		return "", err
	}
	return digest + " = " + session.Literal(sum[0][0]), nil
}

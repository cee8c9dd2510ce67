package sqlscript

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// Ranges is a set of numbers, as half-open intervals.
type Ranges [][2]int64

// Add adds a number.
func (r *Ranges) Add(n int64) { r.AddRange(n, n+1) }

// AddRange adds an interval.
func (r *Ranges) AddRange(from, to int64) {
	if last := len(*r) - 1; last >= 0 && (*r)[last][1] == from {
		(*r)[last][1] = to
	} else {
		*r = append(*r, [2]int64{from, to})
	}
}

// Has tests whether a bigint is in the set.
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

// Converter creates a function that returns the text of a value in another type, or null if that would change the value.
// A type that is not built in may be gone, so the texts of its values have to stay the same.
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

// SameResult returns a condition under which a query has the result that it has now.
func SameResult(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	digest := `(SELECT sha256(convert_to(coalesce(string_agg(q::text, '' ORDER BY q::text COLLATE "C"), ''), getdatabaseencoding()))
		FROM (` + sql + `) q)`
	sum, err := session.Query(ctx, conn, "SELECT "+digest)
	if err != nil {
		return "", err
	}
	return digest + " = " + session.Literal(sum[0][0]), nil
}

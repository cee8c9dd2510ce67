package bisect

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file turns the rows of a query into an answer: a text that is equal exactly if the results are.

// formatRows returns a line for each row. The lines are sorted unless the query has ordered them, because any UPDATE or
// another plan may shuffle them.
func formatRows(rows [][][]byte, ordered bool) string {
	var lines []string
	for _, row := range rows {
		var values []string
		for _, value := range row {
			values = append(values, formatValue(value))
		}
		lines = append(lines, cmp.Or(strings.Join(values, " | "), noColumns))
	}
	if !ordered {
		slices.Sort(lines)
	}
	return strings.Join(lines, "\n")
}

// noColumns is the line of a row without columns.
const noColumns = "()"

// formatValue quotes a value as SQL does if it could be taken for anything else.
func formatValue(value []byte) string {
	if value == nil {
		return "NULL"
	}
	text := string(value)
	reserved := text == "" || text == "NULL" || text == noColumns || strings.HasPrefix(text, "'") || strings.HasPrefix(text, "ERROR: ")
	separates := strings.Contains(" "+text+" ", " | ") || strings.Contains(text, "\n")
	if reserved || separates {
		return "'" + strings.ReplaceAll(text, "'", "''") + "'"
	}
	return text
}

// isOrdered reports whether a query ends with ORDER BY. PostgreSQL's parser tells that by rejecting a second such clause;
// nothing is run. The statement may end at any semicolon, so each is tried.
func isOrdered(ctx context.Context, conn *pgconn.PgConn, query string) bool {
	for end, c := range query + ";" {
		if c != ';' {
			continue
		}
		_, err := conn.Prepare(ctx, "", "("+query[:end]+"\n) ORDER BY 1", nil)
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Routine == "insertSelectOptions" {
			return true
		}
	}
	return false
}

package rescue

import (
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
)

// granteeName is the SQL for the name, as GRANT takes it, of the role in a row of aclexplode.
const granteeName = "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"

func (c column) quoted() string { return pgx.Identifier{c.name}.Sanitize() }

// names returns the quoted names of columns.
func names(columns []column) []string {
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = c.quoted()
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

func literals(texts []string) string {
	list := make([]string, len(texts))
	for i, text := range texts {
		list[i] = session.Literal(text)
	}
	return strings.Join(list, ", ")
}

// firsts returns the first column of a query's rows.
func firsts(rows [][]string, err error) ([]string, error) {
	list := make([]string, len(rows))
	for i, r := range rows {
		list[i] = r[0]
	}
	return list, err
}

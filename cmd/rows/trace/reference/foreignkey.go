package reference

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file has the SQL by which undo and rescue ask a server whether a child refers to a parent. A plain = would not do: it
// depends on the search path, and a temporary table may lack the key's collation. With a key that ignores case, it would
// miss that 'ANN' refers to 'ann'. So keys are compared as PostgreSQL's own check does, by the constraint's operators and
// the parent's collations.

// KeyColumns is a FROM clause with a row for each column k of each foreign key c. child and parent are that column's rows in
// pg_attribute. operator, parent_equals and collate_clause are as in ForeignKey.
var KeyColumns = `pg_constraint c
	CROSS JOIN generate_subscripts(conkey, 1) k
	JOIN pg_attribute child ON child.attrelid = conrelid AND child.attnum = conkey[k]
	JOIN pg_attribute parent ON parent.attrelid = confrelid AND parent.attnum = confkey[k]
	CROSS JOIN LATERAL (SELECT
		` + sqlscript.OperatorName("conpfeqop[k]") + ` AS operator,
		` + sqlscript.OperatorName("conppeqop[k]") + ` AS parent_equals,
		` + sqlscript.CollateClause("parent.attcollation") + ` AS collate_clause) comparison`

// Compare tests one column of a key. parent and other are expressions for its two values.
func Compare(parent, collate, operator, other string) string {
	return parent + collate + " " + operator + " " + other
}

// ForeignKey says how a foreign key compares rows. Each list has an entry for each of its columns.
type ForeignKey struct {
	Columns, Key []string // the names in the child and in the parent, not quoted
	operators    []string // compare the parent's value with the child's
	parentEquals []string // compare two values of the parent
	collations   []string // COLLATE clauses, or ""
}

// ReadForeignKey reads the constraint with an OID.
func ReadForeignKey(ctx context.Context, conn *pgconn.PgConn, oid string) (k ForeignKey, _ error) {
	query := "SELECT child.attname, parent.attname, operator, parent_equals, collate_clause FROM " + KeyColumns + " WHERE c.oid = $1::oid ORDER BY k"
	rows, err := session.Query(ctx, conn, query, oid)
	if err != nil {
		return k, err
	}
	if len(rows) == 0 {
		return k, fmt.Errorf("the foreign key with OID %s has just been dropped; try again", oid)
	}
	for _, row := range rows {
		k.Columns = append(k.Columns, row[0])
		k.Key = append(k.Key, row[1])
		k.operators = append(k.operators, row[2])
		k.parentEquals = append(k.parentEquals, row[3])
		k.collations = append(k.collations, row[4])
	}
	return k, nil
}

// Refers tests whether a row of the child refers to a row of the parent. It takes their aliases.
func (k ForeignKey) Refers(child, parent string) string {
	return k.compare(parent, k.operators, child, k.Columns)
}

// SameKey tests whether two rows of the parent have the same key.
func (k ForeignKey) SameKey(a, b string) string { return k.compare(a, k.parentEquals, b, k.Key) }

func (k ForeignKey) compare(parent string, operators []string, other string, columns []string) string {
	var tests []string
	for i, operator := range operators {
		key := pgx.Identifier{parent, k.Key[i]}.Sanitize()
		value := pgx.Identifier{other, columns[i]}.Sanitize()
		tests = append(tests, Compare(key, k.collations[i], operator, value))
	}
	return "(" + strings.Join(tests, " AND ") + ")"
}

// Elsewhere returns the key for use on the tables of another server, whose columns bring their own collations. That
// server may lack the collations of the one on which the key was read.
func (k ForeignKey) Elsewhere() ForeignKey {
	k.collations = make([]string, len(k.Key))
	return k
}

// BuiltIn reports whether every server has the key's operators.
func (k ForeignKey) BuiltIn() bool {
	return !slices.ContainsFunc(k.operators, func(operator string) bool { return operator != "OPERATOR(pg_catalog.=)" })
}

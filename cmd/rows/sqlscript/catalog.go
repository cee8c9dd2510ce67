package sqlscript

import (
	"strings"

	"everpage/cmd/internal/session"
)

// This file has fragments of queries on the system catalogs.

// GranteeName is the name, as GRANT takes it, of the role in a row of aclexplode.
const GranteeName = "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"

// NotNull is true for a row of pg_attribute whose column has no NULLs. From PostgreSQL 18 on, NOT NULL can be NOT VALID.
const NotNull = `(attnotnull AND NOT EXISTS (SELECT FROM pg_constraint WHERE (conrelid, conkey[1], contype) = (attrelid, attnum, 'n') AND NOT convalidated))`

// CollateClause is the text " COLLATE name" for the collation whose OID an expression has, or NULL for 0.
func CollateClause(oid string) string {
	return "(SELECT format(' COLLATE %s.%I', collnamespace::regnamespace, collname) FROM pg_collation x WHERE x.oid = " + oid + ")"
}

// OperatorName is the qualified name of the operator whose OID an expression has.
func OperatorName(oid string) string {
	return "(SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_operator x WHERE x.oid = " + oid + ")"
}

// Literals quotes texts, and separates them by commas.
func Literals(texts []string) string {
	list := make([]string, len(texts))
	for i, text := range texts {
		list[i] = session.Literal(text)
	}
	return strings.Join(list, ", ")
}

package migration

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
)

// This file writes the statements that revert renames. They find each object by its OID, since its table or its schema
// may be renamed too.

// Rename gives an object its former name.
type Rename struct {
	Object, Whole *objects.Object // as they are today; Whole is the table or type that Object is a part of, or nil
	To            string
}

// Renames take effect together.
type Renames []Rename

// Label names a rename in a report.
func (r Rename) Label() string { return "the name of " + r.Object.Label }

// Relation returns the quoted name of the relation that a rename locks against all access, or "".
func (r Rename) Relation() string {
	o := cmp.Or(r.Whole, r.Object)
	if r.Object.Kind == "index" || (o.Kind != "table" && o.Kind != "view") {
		return ""
	}
	return pgx.Identifier{o.Schema, o.Name}.Sanitize()
}

// renameForms has a format string of PostgreSQL for each kind of object that can be renamed. Its arguments are the
// object's identity, that of its whole, its present name and its next name.
var renameForms = map[string]string{
	"table":             "ALTER TABLE %1$s RENAME TO %4$I",
	"foreign table":     "ALTER FOREIGN TABLE %1$s RENAME TO %4$I",
	"view":              "ALTER VIEW %1$s RENAME TO %4$I",
	"materialized view": "ALTER MATERIALIZED VIEW %1$s RENAME TO %4$I",
	"index":             "ALTER INDEX %1$s RENAME TO %4$I",
	"sequence":          "ALTER SEQUENCE %1$s RENAME TO %4$I",
	"type":              "ALTER TYPE %1$s RENAME TO %4$I",
	"schema":            "ALTER SCHEMA %1$s RENAME TO %4$I",
	"function":          "ALTER ROUTINE %1$s RENAME TO %4$I",
	"trigger":           "ALTER TRIGGER %1$s RENAME TO %4$I",
	"policy":            "ALTER POLICY %1$s RENAME TO %4$I",
	"column":            "ALTER TABLE %2$s RENAME COLUMN %3$I TO %4$I",
	"constraint":        "ALTER TABLE %2$s RENAME CONSTRAINT %3$I TO %4$I",
	"label":             "ALTER TYPE %2$s RENAME VALUE %3$L TO %4$L",
}

// SQL returns PL/pgSQL statements, for the search path pg_catalog. All objects first get interim names, because two may
// have swapped theirs.
func (renames Renames) SQL() string {
	var checks, away, back strings.Builder
	for _, r := range renames {
		interim := fmt.Sprintf("everpage_%d_%d", r.Object.OID, r.Object.Column)
		checks.WriteString(r.check())
		away.WriteString(r.statement(r.Object.Name, interim))
		back.WriteString(r.statement(interim, r.To))
	}
	return checks.String() + away.String() + back.String()
}

// check returns a PL/pgSQL block that fails unless the destination's object has the name that the history shows. It reads
// the object's row in its system catalog, where Catalog.Name is the column with the name.
func (r Rename) check() string {
	o := r.Object
	where := fmt.Sprintf("oid = '%d'", o.OID)
	if o.Column != 0 {
		where = fmt.Sprintf("attrelid = '%d' AND attnum = %d", o.OID, o.Column)
	}
	refuse := sqlscript.Raise(o.Label+" has been renamed or dropped since the undo was prepared", `Run "everpage undo" again.`)
	return fmt.Sprintf(`DECLARE
    present name;
BEGIN
    EXECUTE concat('SELECT %s FROM ', %d::regclass, ' WHERE ', %s) INTO present;
    IF present IS DISTINCT FROM %s THEN
        %s
    END IF;
END;
`, o.Catalog.Name, o.Catalog.OID, session.Literal(where), session.Literal(o.Name), refuse)
}

// statement returns a PL/pgSQL statement that renames the object.
func (r Rename) statement(from, to string) string {
	form := renameForms[r.Object.Kind]
	if r.Object.Kind == "constraint" && r.Whole.Kind == "type" {
		form = strings.Replace(form, "TABLE", "DOMAIN", 1)
	}
	return fmt.Sprintf("EXECUTE format(%s, %s, %s, %s, %s);\n",
		session.Literal(form), identity(r.Object), identity(r.Whole), session.Literal(from), session.Literal(to))
}

// identity returns an expression for the qualified name that an object has when the statement runs.
func identity(o *objects.Object) string {
	// A label is a value of an enum, and has no identity of its own.
	if o == nil || o.Kind == "label" {
		return "NULL"
	}
	return fmt.Sprintf("(pg_identify_object('%d', '%d', %d)).identity", o.Class, o.OID, o.Column)
}

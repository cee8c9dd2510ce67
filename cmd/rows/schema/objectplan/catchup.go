package objectplan

import (
	"fmt"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
)

// This file prepares an undo's source for pg_dump. If table users has been renamed to people since the loss, a restored
// foreign key must say REFERENCES people. So the private clone's catalogs are updated with the present names.

// catchUpSQL returns the statements that give the surviving objects their present names, and the destroyed sequences their
// last values. All renamed objects first get interim names, since they may have swapped theirs. One whose present name
// is taken keeps the interim one, which no statement can resolve. user is the role of the session, and keeps its name.
func (l Loss) catchUpSQL(user string) string {
	// These run in this order, because an object is moved to a schema by that schema's present name. catalog.Name and
	// catalog.Schema below are columns of the object's system catalog, such as relname and relnamespace.
	var interim, schemas, others string
	// l.Then has the objects before the loss, and l.Now those of today.
	for id, then := range l.Then {
		now, catalog := l.Now[id], then.Catalog
		if now == nil || (now.Name == then.Name && now.Schema == then.Schema) {
			continue
		}
		if catalog.Shared && (then.Kind != "role" || then.Name == user) {
			continue
		}
		if now.Schema != then.Schema {
			schema := pgx.Identifier{now.Schema}.Sanitize()
			others += "CREATE SCHEMA IF NOT EXISTS " + schema + ";\n"
			others += updateCatalog(then, catalog.Schema, session.Literal(schema)+"::regnamespace")
		}
		if catalog.Name == "" {
			continue
		}
		interim += updateCatalog(then, catalog.Name, fmt.Sprintf("'renamed %d %d'", id.OID, id.Column))
		final := updateCatalog(then, catalog.Name, session.Literal(now.Name))
		if then.Kind == "schema" {
			schemas += final
		} else {
			others += final
		}
	}
	for oid, value := range l.LastValues {
		others += fmt.Sprintf("PERFORM setval('%d', '%d');\n", oid, value)
	}
	// The replica role keeps the database's ordinary event triggers from firing.
	return "SET session_replication_role = replica;\n" + sqlscript.Do("BEGIN\n"+interim+schemas+others+"END")
}

// updateCatalog returns a PL/pgSQL block that sets a column in an object's catalog row, unless that duplicates a name.
func updateCatalog(o *objects.Object, column, value string) string {
	where := fmt.Sprintf("oid = '%d'", o.OID)
	if isColumn(o) {
		where = fmt.Sprintf("attrelid = '%d' AND attnum = %d", o.OID, o.Column)
	}
	return fmt.Sprintf("BEGIN EXECUTE concat('UPDATE ', %d::regclass, %s); EXCEPTION WHEN unique_violation THEN NULL; END;\n",
		o.Catalog.OID, session.Literal(" SET "+column+" = "+value+" WHERE "+where))
}

package objectplan

import (
	"fmt"
	"slices"

	"everpage/cmd/rows/sqlscript"
)

// This file chooses the settings of DDL that computes values. An index on a date, for example, must be built in the time
// zone that the application uses, and not in the fixed one of the restoring transaction.

// refreshView refreshes a materialized view. Its query runs as its owner, who may be subject to policies.
func refreshView(name string) string {
	return sqlscript.UnderDatabaseSettings(fmt.Sprintf("SET LOCAL row_security = on;\nREFRESH MATERIALIZED VIEW %s;\nSET LOCAL row_security = off", name))
}

// evaluatingKinds are the kinds of entry and piece whose statements may evaluate or inline the user's functions.
var evaluatingKinds = []string{kindDefaultOrCheck, "TABLE", "TABLE ATTACH", kindColumn, "INDEX", "CONSTRAINT", "CHECK CONSTRAINT", "FK CONSTRAINT"}

// withNeededSettings returns statements that run DDL of some kind under the settings that it needs.
func withNeededSettings(kind, sql string) string {
	if !slices.Contains(evaluatingKinds, kind) {
		return sql
	}
	return "CALL pg_temp.everpage_evaluate(" + sqlscript.DollarQuoted(sql) + ");"
}

// evaluateProcedure runs DDL under the database's time zone, formats and search path.
//
// PostgreSQL prints definitions without the schema pg_catalog. Although that comes first in the path, a user's function
// or operator wins if it matches better than a polymorphic built-in one. So a statement that names such a rival keeps
// the path pg_catalog, as in pg_restore.
//
// In the query, u is a user's function or operator that the statement's text may name, and b a built-in one of the same
// name; OIDs below 16384 are built in. u is a rival if its schema is on the path, it belongs to no extension, and b takes
// a pseudo-type such as anyarray. An operator other than || must also take an array, composite, enum, pseudo-type or
// range. IS DISTINCT FROM, NULLIF and CASE use = without naming it.
var evaluateProcedure = `CREATE OR REPLACE PROCEDURE pg_temp.everpage_evaluate(statements text) LANGUAGE plpgsql AS $$
DECLARE
    path text;
    schemas name[];
BEGIN
    ` + sqlscript.UseDatabaseOutput + `
    path := pg_catalog.current_setting('search_path');
    schemas := pg_catalog.current_schemas(false);
    SET LOCAL search_path = pg_catalog;
    IF NOT EXISTS (SELECT FROM (
            SELECT u.tableoid, u.oid, u.pronamespace, b.oid FROM pg_proc u JOIN pg_proc b USING (proname)
                WHERE u.oid >= 16384 AND strpos(statements, quote_ident(proname) || '(') > 0
            UNION ALL SELECT u.tableoid, u.oid, u.oprnamespace, b.oprcode::oid FROM pg_operator u JOIN pg_operator b USING (oprname)
                WHERE u.oid >= 16384 AND (strpos(statements, ' ' || oprname || ' ') > 0 OR oprname = '=' AND statements ~ 'DISTINCT FROM|NULLIF|CASE ')
                    AND (oprname = '||' OR EXISTS (SELECT FROM pg_type WHERE oid IN (u.oprleft, u.oprright) AND typcategory IN ('A', 'C', 'E', 'P', 'R')))
        ) rival (class, id, schema, builtin) JOIN pg_namespace n ON n.oid = schema JOIN pg_proc b ON b.oid = builtin
        WHERE nspname = ANY (schemas) AND builtin < 16384 AND EXISTS (SELECT FROM pg_type WHERE oid = ANY (b.proargtypes) AND typtype = 'p')
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e')))
    THEN
        PERFORM set_config('search_path', path, true);
    END IF;
    EXECUTE statements;
    ` + sqlscript.UseFixedSettings + `END $$;
`

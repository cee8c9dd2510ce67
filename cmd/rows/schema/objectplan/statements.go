package objectplan

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// ownedKinds has the kinds of entry whose objects have an owner, and for those with privileges, their kind in GRANT.
var ownedKinds = map[string]string{
	"TABLE": "TABLE", "VIEW": "TABLE", "MATERIALIZED VIEW": "TABLE", "FOREIGN TABLE": "TABLE", "SEQUENCE": "SEQUENCE", "SCHEMA": "SCHEMA",
	"FUNCTION": "ROUTINE", "PROCEDURE": "ROUTINE", "AGGREGATE": "ROUTINE", "TYPE": "TYPE", "DOMAIN": "TYPE",
	"COLLATION": "", "CONVERSION": "", "STATISTICS": "", "TEXT SEARCH DICTIONARY": "", "TEXT SEARCH CONFIGURATION": "", "OPERATOR": "",
	"OPERATOR CLASS": "", "OPERATOR FAMILY": "", "EVENT TRIGGER": "", "PROCEDURAL LANGUAGE": "", "FOREIGN DATA WRAPPER": "", "SERVER": "",
	"PUBLICATION": "",
}

// statements returns an entry's definition with what pg_restore would add to it, and with a sequence's value.
func (r *restorer) statements(ctx context.Context, e *entry) (string, error) {
	list, identity := []string{strings.TrimSpace(e.sql)}, r.namings[e.object].identity
	with := func(setting, value, usual string) {
		if value != "" && value != usual {
			set := func(to string) []string { return []string{"SET LOCAL " + setting + " = " + session.Literal(to) + ";"} }
			list = slices.Concat(set(value), list, set(usual))
		}
	}
	if e.kind == "FK CONSTRAINT" && r.SkipConflicts {
		list[0] = sqlscript.Do(fmt.Sprintf(addForeignKey, session.Literal(strings.TrimSuffix(list[0], ";")), session.Literal(r.namings[e.object].label))) + ";"
	}
	with("default_tablespace", e.tablespace, "")
	if !e.partitioned {
		with("default_table_access_method", e.accessMethod, "heap")
	} else if e.accessMethod != "" {
		list = append(list, fmt.Sprintf("ALTER TABLE %s SET ACCESS METHOD %s;", identity, pgx.Identifier{e.accessMethod}.Sanitize()))
	}
	if e.kind == "SEQUENCE" {
		value, err := r.source.sequenceValue(ctx, identity)
		if err != nil {
			return "", err
		}
		list = append(list, value)
	}
	if granted, owned := ownedKinds[e.kind]; owned && e.owner != "" {
		kind := e.kind
		if granted == "ROUTINE" {
			kind = granted
		}
		list = append(list, fmt.Sprintf("ALTER %s %s OWNER TO %s;", kind, identity, pgx.Identifier{e.owner}.Sanitize()))
		if granted != "" {
			list = append(list, fmt.Sprintf("CALL pg_temp.everpage_reset_privileges(%s);", sqlscript.Literals([]string{granted, identity})))
		}
	}
	closing, err := r.source.closeRoutines(ctx, e)
	if err != nil {
		return "", err
	}
	list = append(list, closing...)
	return strings.TrimSpace(strings.Join(append(list, e.privileges), "\n")), nil
}

// setUpStatements precedes the results of restorer.statements. pg_dump's grants start from the built-in default
// privileges, so everpage_reset_privileges takes back what ALTER DEFAULT PRIVILEGES has done to a new object.
var setUpStatements = evaluateProcedure + `SET LOCAL check_function_bodies = off;
SET LOCAL default_tablespace = '';
SET LOCAL default_table_access_method = heap;
CREATE OR REPLACE PROCEDURE pg_temp.everpage_reset_privileges(kind text, object text) LANGUAGE plpgsql SET search_path = pg_catalog AS $$
DECLARE
    acl aclitem[];
    owner regrole;
    who text;
BEGIN
    BEGIN
        CASE kind
            WHEN 'ROUTINE' THEN SELECT proacl, proowner INTO acl, owner FROM pg_proc WHERE oid = object::regprocedure;
            WHEN 'TYPE' THEN SELECT typacl, typowner INTO acl, owner FROM pg_type WHERE oid = object::regtype;
            WHEN 'SCHEMA' THEN SELECT nspacl, nspowner INTO acl, owner FROM pg_namespace WHERE oid = object::regnamespace;
            ELSE SELECT relacl, relowner INTO acl, owner FROM pg_class WHERE oid = object::regclass;
        END CASE;
    EXCEPTION WHEN undefined_object THEN -- a shell type, which has no privileges, or a function that takes one
        SELECT proacl, proowner INTO acl, owner FROM pg_proc WHERE oid >= 16384 AND (pg_identify_object(tableoid, oid, 0)).identity = object;
    END;
    IF acl IS NOT NULL THEN
        FOR who IN SELECT DISTINCT ` + sqlscript.GranteeName + ` FROM aclexplode(acl) LOOP
            EXECUTE format('REVOKE ALL ON %s %s FROM %s', kind, object, who);
        END LOOP;
        EXECUTE format('GRANT ALL ON %s %s TO %s%s', kind, object, owner, CASE WHEN kind IN ('ROUTINE', 'TYPE') THEN ', PUBLIC' END);
    END IF;
END $$;
`

// addForeignKey takes the statement that adds a foreign key, and the key's label.
const addForeignKey = `DECLARE
    statement text := %s;
BEGIN
    EXECUTE statement;
EXCEPTION WHEN foreign_key_violation THEN
    EXECUTE statement || ' NOT VALID';
    RAISE WARNING '%% is added as NOT VALID, because existing rows violate it', %s;
END`

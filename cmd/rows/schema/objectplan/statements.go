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

// This file completes the statements of an entry, and has the temporary routines that the destination needs for them.

// ownedKinds has the kinds of entry whose objects have an owner, and for those with privileges, their kind in GRANT.
var ownedKinds = map[string]string{
	"TABLE": "TABLE", "VIEW": "TABLE", "MATERIALIZED VIEW": "TABLE", "FOREIGN TABLE": "TABLE", "SEQUENCE": "SEQUENCE", "SCHEMA": "SCHEMA",
	"FUNCTION": "ROUTINE", "PROCEDURE": "ROUTINE", "AGGREGATE": "ROUTINE", "TYPE": "TYPE", "DOMAIN": "TYPE",
	"COLLATION": "", "CONVERSION": "", "STATISTICS": "", "TEXT SEARCH DICTIONARY": "", "TEXT SEARCH CONFIGURATION": "", "OPERATOR": "",
	"OPERATOR CLASS": "", "OPERATOR FAMILY": "", "EVENT TRIGGER": "", "PROCEDURAL LANGUAGE": "", "FOREIGN DATA WRAPPER": "", "SERVER": "",
	"PUBLICATION": "",
}

// statements returns an entry's definition with what pg_restore would add to it: its tablespace, access method and owner.
// It also sets a sequence's value, and takes away privileges that a new object would get although the original lacked
// them. identity is the object's qualified name.
func (s *source) statements(ctx context.Context, e *entry, identity string) (string, error) {
	list := []string{strings.TrimSpace(e.sql)}
	// with encloses the statements so far in a change of a setting, unless the entry has the usual value.
	with := func(setting, value, usual string) {
		if value != "" && value != usual {
			set := func(to string) []string { return []string{"SET LOCAL " + setting + " = " + session.Literal(to) + ";"} }
			list = slices.Concat(set(value), list, set(usual))
		}
	}
	with("default_tablespace", e.tablespace, "")
	// e.spansPartitions is set only from PostgreSQL 17 on, where such a table may have an access method of its own.
	if !e.partitioned {
		with("default_table_access_method", e.accessMethod, "heap")
	} else if e.accessMethod != "" {
		list = append(list, fmt.Sprintf("ALTER TABLE %s SET ACCESS METHOD %s;", identity, pgx.Identifier{e.accessMethod}.Sanitize()))
	}
	if e.kind == "SEQUENCE" {
		value, err := s.sequenceValue(ctx, identity)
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
	closing, err := s.closeRoutines(ctx, e)
	if err != nil {
		return "", err
	}
	list = append(list, closing...)
	return strings.TrimSpace(strings.Join(append(list, e.publicSchemaGrants), "\n")), nil
}

// sequenceValue returns the statement that gives a sequence the value that it has on the source.
func (s *source) sequenceValue(ctx context.Context, identity string) (string, error) {
	rows, err := session.Query(ctx, s.conn, "SELECT last_value, is_called FROM "+identity)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("SELECT setval(%s, %s, %t);", session.Literal(identity), session.Literal(rows[0][0]), rows[0][1] == "t"), nil
}

// closeRoutines returns the statements that revoke from PUBLIC a new routine, or those of a new extension, if the
// original was not public. pg_dump does so together with the grants, which fail if a role is gone.
func (s *source) closeRoutines(ctx context.Context, e *entry) ([]string, error) {
	const private = " FROM pg_proc WHERE NOT has_function_privilege('public', oid, 'EXECUTE') AND "
	switch {
	case ownedKinds[e.kind] == "ROUTINE":
		return s.texts(ctx, "SELECT format('REVOKE ALL ON ROUTINE %s FROM PUBLIC;', oid::regprocedure)"+private+"oid = $1::oid", e.object.oid)
	case e.kind == "EXTENSION": // its default version may have other members
		return s.texts(ctx, `SELECT format('DO %L;', format(
			'BEGIN IF has_function_privilege(''public'', to_regprocedure(%1$L), ''EXECUTE'') THEN REVOKE ALL ON ROUTINE %1$s FROM PUBLIC; END IF; END',
			oid::regprocedure))`+private+`(tableoid, oid) IN (SELECT classid, objid FROM pg_depend WHERE refobjid = $1::oid AND deptype = 'e') ORDER BY oid`, e.object.oid)
	}
	return nil, nil
}

// setUpStatements precedes the results of source.statements. pg_dump's grants start from the built-in default
// privileges, so everpage_reset_privileges takes back what ALTER DEFAULT PRIVILEGES has done to a new object.
var setUpStatements = evaluateProcedure + existsFunction + `SET LOCAL check_function_bodies = off;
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

// existsFunction creates everpage_exists, which tests whether an object exists. Its first three arguments are those of
// pg_get_object_address. Given the others, it tests whether role who has a privilege on the object; acl names the
// catalog's column, such as relacl. It returns NULL if an object of another kind has the name.
const existsFunction = `CREATE OR REPLACE FUNCTION pg_temp.everpage_exists(type text, names text[], arguments text[],
    acl text = NULL, who text = NULL, privilege text = NULL, grantable bool = NULL) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    o record;
    items aclitem[];
BEGIN
    SELECT * INTO o FROM pg_get_object_address(type, names, arguments);
    IF acl = 'attacl' THEN
        items := (SELECT attacl FROM pg_attribute WHERE (attrelid, attnum) = (o.objid, o.objsubid));
    ELSIF acl IS NOT NULL THEN
        EXECUTE format('SELECT %I FROM %s WHERE oid = $1', acl, o.classid::regclass) INTO items USING o.objid;
    END IF;
    RAISE no_data_found; -- releases the lock on the object
EXCEPTION
    WHEN no_data_found THEN RETURN acl IS NULL OR EXISTS (SELECT FROM aclexplode(nullif(items, '{}'))
        WHERE ` + sqlscript.GranteeName + ` = who AND privilege_type = privilege AND is_grantable >= grantable);
    WHEN wrong_object_type THEN RETURN NULL;
    WHEN undefined_object OR undefined_table OR undefined_column OR undefined_function OR invalid_schema_name
        OR invalid_catalog_name OR invalid_parameter_value THEN RETURN false;
END $$;
`

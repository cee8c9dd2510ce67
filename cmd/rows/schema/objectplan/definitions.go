package objectplan

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
)

// This file reads the entries of a database, and adds those that pg_dump does not write on their own.

// definitions are the entries of a whole database.
type definitions struct {
	source  *source
	entries []*entry // in an order in which they can run
	entryOf map[objectID]*entry
	lastID  int // the highest ID in use; added entries continue from it
}

// readDefinitions runs pg_dump. That writes defaults and checks inside CREATE TABLE or CREATE DOMAIN, which is of no use
// if the destination has the table or domain. So each default or check in the set separate also gets an entry of
// kindDefaultOrCheck, with an ALTER statement, unless its table or domain is in that set too.
func readDefinitions(ctx context.Context, from *source, dumper *pgdump.Dumper, encoding string, separate map[objectID]bool) (*definitions, error) {
	archive, err := dumper.Definitions(ctx, encoding)
	if err != nil {
		return nil, err
	}
	entries, err := parseArchive(archive)
	if err != nil {
		return nil, err
	}
	d := &definitions{source: from, entryOf: map[objectID]*entry{}}
	if err := d.addDumped(ctx, entries); err != nil {
		return nil, err
	}
	err = from.queryObjects(ctx, inlineQuery, slices.Collect(maps.Keys(separate)), func(o objectID, row []string) {
		whole := d.entryOf[objectID{row[0], row[1], wholeObject}]
		if whole != nil && !separate[whole.object] && d.entryOf[o] == nil {
			d.append(&entry{object: o, kind: kindDefaultOrCheck, sql: row[2], dependencies: []int{whole.id}})
		}
	})
	return d, err
}

// append adds an entry, and gives it an ID if it has none.
func (d *definitions) append(e *entry) {
	if e.id == 0 {
		d.lastID++
		e.id = d.lastID
	}
	d.entries = append(d.entries, e)
	if e.isObject() {
		d.entryOf[e.object] = e
	}
}

// addDumped adds pg_dump's entries, but replaces those of the schema public.
func (d *definitions) addDumped(ctx context.Context, entries []*entry) error {
	for _, e := range entries {
		d.lastID = slices.Max(append([]int{d.lastID, e.id}, e.dependencies...))
	}
	if err := d.source.identifyUserMappings(ctx, entries); err != nil {
		return err
	}
	public, err := d.source.publicSchema(ctx)
	if err != nil {
		return err
	}
	if public != nil {
		d.append(public)
	}
	for _, e := range entries {
		describesPublic := !e.isObject() && e.schema == "" && e.tag == "SCHEMA public"
		if public != nil && (e.object == public.object || describesPublic) {
			continue
		}
		if public != nil && e.schema == "public" {
			e.dependencies = append(e.dependencies, public.id)
		}
		d.append(e)
	}
	return nil
}

// inlineQuery returns the table or domain, and the statement, of those objects that pg_dump may write inside CREATE TABLE
// or CREATE DOMAIN: defaults and check constraints.
//
// o is one of the objects that the caller passes. After it, a row has the catalog and OID of the table or domain, and the
// statement.
const inlineQuery = `SELECT o.*, 'pg_class'::regclass::oid, adrelid,
			format('ALTER TABLE ONLY %s ALTER COLUMN %I SET DEFAULT %s;', adrelid::regclass, attname, pg_get_expr(adbin, adrelid))
		FROM ` + givenObjects + ` JOIN pg_attrdef d ON (d.tableoid, d.oid) = (classid, objid)
		JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = ''
	UNION ALL SELECT o.*, CASE contypid WHEN 0 THEN 'pg_class' ELSE 'pg_type' END::regclass::oid, greatest(conrelid, contypid),
			format('ALTER %s ADD CONSTRAINT %I %s;', CASE contypid WHEN 0 THEN 'TABLE ' || conrelid::regclass ELSE 'DOMAIN ' || contypid::regtype END,
				conname, pg_get_constraintdef(c.oid))
			|| format('COMMENT ON CONSTRAINT %I ON %s IS %L;', conname, CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE 'DOMAIN ' || contypid::regtype END,
				obj_description(c.oid, 'pg_constraint'))
		FROM ` + givenObjects + ` JOIN pg_constraint c ON (c.tableoid, c.oid) = (classid, objid) WHERE contype = 'c' AND conislocal
	ORDER BY 1, 2`

// identifyUserMappings gives the entries of user mappings their objects and dependencies. pg_dump records neither, but
// writes them after their server.
func (s *source) identifyUserMappings(ctx context.Context, entries []*entry) error {
	var server *entry
	for _, e := range entries {
		if e.kind == "SERVER" {
			server = e
		}
		if e.kind != "USER MAPPING" || server == nil {
			continue
		}
		rows, err := session.Query(ctx, s.conn, `SELECT 'pg_user_mapping'::regclass::oid, umid FROM pg_user_mappings
			WHERE srvid = $1::oid AND format('USER MAPPING %s SERVER %s', usename, srvname) = $2`, server.object.oid, e.tag)
		if err != nil {
			return err
		}
		if len(rows) == 1 {
			e.object = objectID{rows[0][0], rows[0][1], wholeObject}
			e.dependencies = append(e.dependencies, server.id)
		}
	}
	return nil
}

// publicSchema returns an entry that creates the schema public with its privileges and comment, or nil if the source has
// none. pg_dump expects that schema to exist, and writes only how it differs from the one of a new database.
func (s *source) publicSchema(ctx context.Context) (*entry, error) {
	rows, err := session.Query(ctx, s.conn, `SELECT oid, pg_get_userbyid(nspowner), format('COMMENT ON SCHEMA public IS %L;', obj_description(oid, 'pg_namespace')),
			format('REVOKE ALL ON SCHEMA public FROM %s;', nspowner::regrole) || (
				SELECT coalesce(string_agg(format(E'\nGRANT %s ON SCHEMA public TO %s%s;', privilege_type, `+sqlscript.GranteeName+`,
					CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), ''), '') FROM aclexplode(coalesce(nspacl, acldefault('n', nspowner))))
		FROM pg_namespace WHERE nspname = 'public'`)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	r := rows[0]
	return &entry{object: objectID{namespaceClass, r[0], wholeObject}, kind: "SCHEMA", owner: r[1], sql: "CREATE SCHEMA public;\n" + r[2], publicSchemaGrants: r[3]}, nil
}

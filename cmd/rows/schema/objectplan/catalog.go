package objectplan

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// OIDs of system catalogs, and the class of an entry that is not an object.
const (
	noClass        = "0"
	relationClass  = "1259"
	namespaceClass = "2615"
)

func relationID(oid string) objectID { return objectID{relationClass, oid, "0"} }

// source is a superuser's session on the clone that has the lost objects.
type source struct{ conn *pgconn.PgConn }

// texts returns the result of a query with one column.
func (s *source) texts(ctx context.Context, sql string, args ...string) ([]string, error) {
	rows, err := session.Query(ctx, s.conn, sql, args...)
	return slices.Concat(rows...), err
}

// objectsItem is the FROM item for the objects that queryObjects passes.
const objectsItem = "unnest($1::oid[], $2::oid[], $3::int[]) o (classid, objid, objsubid)"

// queryObjects runs a query that reads objectsItem. The first three columns of its result identify an object.
func (s *source) queryObjects(ctx context.Context, sql string, objects []objectID, row func(objectID, []string)) error {
	var classes, oids, columns []string
	for _, o := range objects {
		classes, oids, columns = append(classes, o.class), append(oids, o.oid), append(columns, o.column)
	}
	array := func(list []string) string { return "{" + strings.Join(list, ",") + "}" }
	rows, err := session.Query(ctx, s.conn, sql, array(classes), array(oids), array(columns))
	for _, r := range rows {
		row(objectID{r[0], r[1], r[2]}, r[3:])
	}
	return err
}

// cascade returns the objects that DROP ... CASCADE of the given ones removes, including those. It leaves out
// temporary tables, which ended with their sessions.
func (s *source) cascade(ctx context.Context, roots ...objectID) (map[objectID]bool, error) {
	dropped := map[objectID]bool{}
	return dropped, s.queryObjects(ctx, `WITH RECURSIVE dropped AS (SELECT * FROM `+objectsItem+`
		UNION SELECT next.* FROM dropped o, LATERAL (
			SELECT classid, objid, objsubid FROM pg_depend WHERE (refclassid, refobjid) = (o.classid, o.objid) AND o.objsubid IN (0, refobjsubid)
			UNION ALL SELECT refclassid, refobjid, refobjsubid FROM pg_depend
				WHERE (classid, objid) = (o.classid, o.objid) AND o.objsubid IN (0, objsubid) AND deptype IN ('i', 'e')) next)
		SELECT * FROM dropped WHERE NOT EXISTS (SELECT FROM pg_class c WHERE (c.tableoid, c.oid) = (classid, objid) AND relpersistence = 't')`,
		roots, func(o objectID, _ []string) { dropped[o] = true })
}

// wholes maps those objects that are a part of a relation or a type, such as indexes and constraints, to the whole.
// Partitions, the sequences of serial columns and memberships in publications count as objects of their own.
func (s *source) wholes(ctx context.Context, objects []objectID) (map[objectID]objectID, error) {
	wholes := map[objectID]objectID{}
	return wholes, s.queryObjects(ctx, `SELECT o.*, refclassid, refobjid FROM `+objectsItem+` JOIN pg_depend USING (classid, objid, objsubid)
		WHERE deptype IN ('a', 'i') AND refclassid IN ('pg_class'::regclass, 'pg_type'::regclass) AND CASE classid
			WHEN 'pg_class'::regclass THEN (SELECT relkind IN ('i', 'I') OR relkind = 'S' AND deptype = 'i' FROM pg_class WHERE oid = objid)
			WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid = refobjid FROM pg_trigger WHERE oid = objid)
			ELSE classid NOT IN ('pg_type'::regclass, 'pg_publication_rel'::regclass) END`,
		objects, func(o objectID, r []string) { wholes[o] = objectID{r[0], r[1], "0"} })
}

// naming has the names of an object.
type naming struct {
	label    string // for messages
	identity string // for SQL statements
	address  string // the arguments of pg_get_object_address, as SQL
}

func (s *source) namings(ctx context.Context, objects []objectID) (map[objectID]naming, error) {
	namings := map[objectID]naming{}
	return namings, s.queryObjects(ctx, `SELECT o.*, pg_describe_object(classid, objid, objsubid), (pg_identify_object(classid, objid, objsubid)).identity, a.*
		FROM `+objectsItem+`, pg_identify_object_as_address(classid, objid, objsubid) a`,
		objects, func(o objectID, r []string) { namings[o] = naming{r[0], r[1], sqlscript.Literals(r[2:])} })
}

// inlineQuery returns the table or domain, and the statement, of those objects that pg_dump may write inside CREATE TABLE
// or CREATE DOMAIN: defaults and check constraints.
const inlineQuery = `SELECT o.*, 'pg_class'::regclass::oid, adrelid,
			format('ALTER TABLE ONLY %s ALTER COLUMN %I SET DEFAULT %s;', adrelid::regclass, attname, pg_get_expr(adbin, adrelid))
		FROM ` + objectsItem + ` JOIN pg_attrdef d ON (d.tableoid, d.oid) = (classid, objid)
		JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = ''
	UNION ALL SELECT o.*, CASE contypid WHEN 0 THEN 'pg_class' ELSE 'pg_type' END::regclass::oid, greatest(conrelid, contypid),
			format('ALTER %s ADD CONSTRAINT %I %s;', CASE contypid WHEN 0 THEN 'TABLE ' || conrelid::regclass ELSE 'DOMAIN ' || contypid::regtype END,
				conname, pg_get_constraintdef(c.oid))
			|| format('COMMENT ON CONSTRAINT %I ON %s IS %L;', conname, CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE 'DOMAIN ' || contypid::regtype END,
				obj_description(c.oid, 'pg_constraint'))
		FROM ` + objectsItem + ` JOIN pg_constraint c ON (c.tableoid, c.oid) = (classid, objid) WHERE contype = 'c' AND conislocal
	ORDER BY 1, 2`

// omissions returns the data of an object that its definition does not bring back, other than the rows of a table.
func (s *source) omissions(ctx context.Context, e *entry) (list []string, err error) {
	switch e.kind {
	case "SEQUENCE": // that of an unlogged table starts again with its table
		return s.texts(ctx, `SELECT format('the value of unlogged sequence %s, which is not in the WAL', oid::regclass)
			FROM pg_class s WHERE oid = $1::oid AND relpersistence = 'u' AND NOT EXISTS (SELECT FROM pg_depend JOIN pg_class t ON t.oid = refobjid
				WHERE (classid, objid, refclassid) = (s.tableoid, s.oid, t.tableoid) AND t.relpersistence = 'u')`, e.object.oid)
	case "EXTENSION":
		tables, err := session.Query(ctx, s.conn, `SELECT c.oid::regclass, condition
			FROM pg_extension x, unnest(extconfig, extcondition) t (oid, condition) JOIN pg_class c USING (oid)
			WHERE x.oid = $1::oid AND relkind <> 'S' ORDER BY c.oid`, e.object.oid)
		if err != nil {
			return nil, err
		}
		for _, t := range tables {
			rows, err := session.Query(ctx, s.conn, "SELECT WHERE EXISTS (SELECT FROM "+t[0]+" "+t[1]+"\n)")
			if err != nil {
				return nil, err
			}
			if len(rows) > 0 {
				list = append(list, "the rows of the extension's table "+t[0]+", which --append brings back")
			}
		}
	}
	return list, nil
}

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
			e.object = objectID{rows[0][0], rows[0][1], "0"}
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
	return &entry{object: objectID{namespaceClass, r[0], "0"}, kind: "SCHEMA", owner: r[1], sql: "CREATE SCHEMA public;\n" + r[2], privileges: r[3]}, nil
}

package objectplan

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
)

// This file identifies the source's objects, and asks its catalogs for their names and dependencies.

// OIDs of system catalogs, and the class of an entry that is not an object.
const (
	noClass        = "0"
	relationClass  = "1259"
	namespaceClass = "2615"
)

// wholeObject is the column of an objectID that stands for no column.
const wholeObject = "0"

func isColumn(o *objects.Object) bool { return o.Column != 0 }

// objectID identifies an object of the source as pg_depend does.
type objectID struct{ class, oid, column string }

func idOf(id objects.ID) objectID {
	return objectID{fmt.Sprint(id.Class), fmt.Sprint(id.OID), fmt.Sprint(id.Column)}
}

func relationID(oid string) objectID { return objectID{relationClass, oid, wholeObject} }

// source is a superuser's session on the clone that has the lost objects.
type source struct{ conn *pgconn.PgConn }

// texts returns the result of a query with one column.
func (s *source) texts(ctx context.Context, sql string, args ...string) ([]string, error) {
	rows, err := session.Query(ctx, s.conn, sql, args...)
	return slices.Concat(rows...), err
}

// givenObjects is the FROM item for the objects that queryObjects passes.
const givenObjects = "unnest($1::oid[], $2::oid[], $3::int[]) o (classid, objid, objsubid)"

// queryObjects runs a query that reads the given objects from givenObjects. The first three columns of its result must
// identify an object. It calls row with that object and the remaining columns.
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

// dropCascade returns the objects that DROP ... CASCADE of the given ones removes, including those. It leaves out
// temporary tables, which ended with their sessions.
//
// Each step of the recursion adds what depends on a dropped object o, and the object of which o is an internal part ('i')
// or an extension member ('e'). A view's rule, for example, depends on a table, and takes the view with it.
func (s *source) dropCascade(ctx context.Context, roots ...objectID) (map[objectID]bool, error) {
	dropped := map[objectID]bool{}
	return dropped, s.queryObjects(ctx, `WITH RECURSIVE dropped AS (SELECT * FROM `+givenObjects+`
		UNION SELECT next.* FROM dropped o, LATERAL (
			SELECT classid, objid, objsubid FROM pg_depend WHERE (refclassid, refobjid) = (o.classid, o.objid) AND o.objsubid IN (0, refobjsubid)
			UNION ALL SELECT refclassid, refobjid, refobjsubid FROM pg_depend
				WHERE (classid, objid) = (o.classid, o.objid) AND o.objsubid IN (0, objsubid) AND deptype IN ('i', 'e')) next)
		SELECT * FROM dropped WHERE NOT EXISTS (SELECT FROM pg_class c WHERE (c.tableoid, c.oid) = (classid, objid) AND relpersistence = 't')`,
		roots, func(o objectID, _ []string) { dropped[o] = true })
}

// wholes maps those objects that are a part of a relation or a type, such as indexes and constraints, to the whole.
// Partitions, the sequences of serial columns and memberships in publications count as objects of their own.
//
// A part has an automatic or internal dependency on its whole. Among relations, only indexes and the sequences of
// identity columns are parts. A constraint trigger may depend on two tables, and belongs to the one that it is on.
func (s *source) wholes(ctx context.Context, objects []objectID) (map[objectID]objectID, error) {
	wholes := map[objectID]objectID{}
	return wholes, s.queryObjects(ctx, `SELECT o.*, refclassid, refobjid FROM `+givenObjects+` JOIN pg_depend USING (classid, objid, objsubid)
		WHERE deptype IN ('a', 'i') AND refclassid IN ('pg_class'::regclass, 'pg_type'::regclass) AND CASE classid
			WHEN 'pg_class'::regclass THEN (SELECT relkind IN ('i', 'I') OR relkind = 'S' AND deptype = 'i' FROM pg_class WHERE oid = objid)
			WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid = refobjid FROM pg_trigger WHERE oid = objid)
			ELSE classid NOT IN ('pg_type'::regclass, 'pg_publication_rel'::regclass) END`,
		objects, func(o objectID, r []string) { wholes[o] = objectID{r[0], r[1], wholeObject} })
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
		FROM `+givenObjects+`, pg_identify_object_as_address(classid, objid, objsubid) a`,
		objects, func(o objectID, r []string) { namings[o] = naming{r[0], r[1], sqlscript.Literals(r[2:])} })
}

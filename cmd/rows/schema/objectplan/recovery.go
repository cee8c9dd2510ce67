package objectplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// Loss is what an undo has to restore, apart from rows. See docs/internals/objects.md.
type Loss struct {
	*objects.Difference
	Then, Now  objects.Snapshot       // of the source and of the destination
	Reverted   []objects.Redefinition // those of Redefined that are to be reverted
	LastValues map[pg.Oid]int64
	Tables     []pg.Oid // unless nil, only what went with these tables is selected
	Related    bool     // and what went with the tables that foreign keys connect them to
	SomeRows   bool     // a restored column does not get all of its values back
}

// Recovery has the definitions of lost objects. Its texts are in the database's encoding.
type Recovery struct {
	Loss
	Publications map[pg.Oid][]string // those that published each destroyed table, if the server could have subscribers

	notes      []string
	guarded    []guarded
	reversions []reversion
	dump       restorer
	pieces     []*piece // in an order in which they can be created
	ofID       map[objectID]*piece
	ofEntry    map[int]*piece
}

// piece is an object, or something that belongs to one, with the statements that restore it. Unlike a unit of a
// rescue, each part of a table is a piece of its own, because a successor of the table may lack it.
type piece struct {
	kind, label, sql string
	phase            phase
	present          string // a condition under which the destination has it; if empty, it is restored when whole is
	guard            string // statements that precede sql, and fail if it must not run
	irrecoverable    string // the reason, if so
	whole            *piece // nil if it belongs to nothing that was destroyed
	inline           bool   // the statements of whole include it
	parent           *piece // of an index of a partition, or of an attachment
	partitioned      bool   // it is an index or a constraint of a partitioned table, or refers to one
	validate         string // the statement that validates a foreign key, if it can be added as NOT VALID
	bounds           string // of a partition: the arguments of attachWithRows
	completion       string // of a column: the statement that gives it its type once it has values
	populated        string // the qualified name of a materialized view that had rows
	needs            []*piece
	survives         bool // the relation or type that it was a part of still exists
	selected         bool
	seeded           bool // it is an extension whose tables may keep their initial rows
}

// kindDetail is the kind of a piece that is no object, and whose statements choose their own settings.
const kindDetail = "DETAIL"

func idOf(id objects.ID) objectID {
	return objectID{fmt.Sprint(id.Class), fmt.Sprint(id.OID), fmt.Sprint(id.Column)}
}

// Recover reads the definitions from a private clone before the loss, which it modifies. conn has session.Params.
func Recover(ctx context.Context, conn *pgconn.PgConn, dumper *pgdump.Dumper, loss Loss) (*Recovery, error) {
	from := &source{conn}
	r := &Recovery{Loss: loss, ofID: map[objectID]*piece{}, ofEntry: map[int]*piece{}}
	if err := session.Exec(ctx, conn, r.catchUp(dumper.User())); err != nil {
		return nil, err
	}
	entries, err := dumpEntries(ctx, dumper, conn.ParameterStatus("server_encoding"))
	if err != nil {
		return nil, err
	}
	s := &selection{source: from, byID: map[int]*entry{}, byObject: map[objectID]*entry{}, dropped: map[objectID]bool{}}
	var named []objectID
	for _, o := range slices.Concat(r.Destroyed, r.Revoked) {
		if o.Kind != "label" && r.Then[o.ID] != nil {
			named = append(named, idOf(o.ID))
		}
		if o.Kind == "default" || o.Kind == "constraint" { // so that index makes entries for those that are inline
			s.dropped[idOf(o.ID)] = true
		}
	}
	for _, d := range r.Reverted {
		if r.Then[d.Old.ID] != nil {
			named = append(named, idOf(d.Old.ID))
		}
	}
	if err := s.index(ctx, entries); err != nil {
		return nil, err
	}
	r.dump = restorer{selection: s}
	if r.dump.namings, err = from.namings(ctx, named); err != nil {
		return nil, err
	}
	stages := []func(context.Context) error{
		r.addObjects, r.addEntries, r.addDetails, r.addGrants, r.addReversions, r.narrow, r.findPublications, r.describeAccess,
		r.noteInvalidIndexes,
	}
	for _, stage := range stages {
		if err := stage(ctx); err != nil {
			return nil, err
		}
	}
	return r, nil
}

// RecoverAccess is Recover for a loss of rows alone. Its schedule only checks who can read them. user is that of conn.
func RecoverAccess(ctx context.Context, conn *pgconn.PgConn, user string, loss Loss) (*Recovery, error) {
	r := &Recovery{Loss: loss, dump: restorer{selection: &selection{source: &source{conn}}}}
	if err := session.Exec(ctx, conn, r.catchUp(user)); err != nil {
		return nil, err
	}
	return r, r.describeAccess(ctx)
}

// catchUp gives the source's sequences their last values, and the surviving objects their present names, so that
// pg_dump writes those. An object whose present name is taken keeps an interim one, which no statement can resolve.
func (r *Recovery) catchUp(user string) string {
	var interim, schemas, others string
	for id, then := range r.Then {
		now, c := r.Now[id], then.Catalog
		if now == nil || now.Name == then.Name && now.Schema == then.Schema || c.Shared && (then.Kind != "role" || then.Name == user) {
			continue
		}
		update := func(column, value string) string {
			where := fmt.Sprintf("oid = '%d'", id.OID)
			if id.Column != 0 {
				where = fmt.Sprintf("attrelid = '%d' AND attnum = %d", id.OID, id.Column)
			}
			return fmt.Sprintf("BEGIN EXECUTE concat('UPDATE ', %d::regclass, %s); EXCEPTION WHEN unique_violation THEN NULL; END;\n",
				c.OID, session.Literal(" SET "+column+" = "+value+" WHERE "+where))
		}
		if schema := (pgx.Identifier{now.Schema}).Sanitize(); now.Schema != then.Schema {
			others += "CREATE SCHEMA IF NOT EXISTS " + schema + ";\n" + update(c.Schema, session.Literal(schema)+"::regnamespace")
		}
		if c.Name == "" {
			continue
		}
		interim += update(c.Name, fmt.Sprintf("'renamed %d %d'", id.OID, id.Column))
		if final := update(c.Name, session.Literal(now.Name)); then.Kind == "schema" {
			schemas += final
		} else {
			others += final
		}
	}
	for oid, value := range r.LastValues {
		others += fmt.Sprintf("PERFORM setval('%d', '%d');\n", oid, value)
	}
	return "SET session_replication_role = replica;\n" + sqlscript.Do("BEGIN\n"+interim+schemas+others+"END")
}

func (r *Recovery) add(p *piece) *piece {
	r.pieces = append(r.pieces, p)
	return p
}

// addObjects makes a piece without statements for each destroyed object. If it gets none, and no other statement brings
// it back, the undo reports it as missing.
func (r *Recovery) addObjects(context.Context) error {
	for _, o := range r.Destroyed {
		id := idOf(o.ID)
		name, known := r.dump.namings[id]
		p := &piece{label: o.Label, phase: phaseRest, inline: true, present: "pg_temp.everpage_exists(" + name.address + ")"}
		if !known || o.Kind == "attribute" {
			p.present = "false"
		}
		switch {
		case o.Irrecoverable != "" && (o.Catalog.Shared || p.present == "false"):
			p.irrecoverable, p.inline = o.Irrecoverable, false
		case p.present == "false", o.Internal && r.dump.byObject[id] == nil, o.Column != 0 && !strings.HasSuffix(r.Then[o.Whole].Kind, "table"):
			continue
		case o.Irrecoverable != "":
			r.add(&piece{label: "the last state of " + o.Label, present: "false", irrecoverable: o.Irrecoverable, whole: p})
		}
		if known && o.Label == o.Kind {
			p.label = name.label
		}
		for _, gap := range o.Gaps {
			missing := r.add(&piece{label: gap.Label, present: "false", irrecoverable: gap.Reason, whole: p})
			if gap.Subscription != "" {
				missing.present = "NOT " + unsubscribed(gap.Subscription, name.identity)
			}
		}
		r.ofID[id] = p
	}
	for _, o := range r.Destroyed {
		if p := r.ofID[idOf(o.ID)]; p != nil {
			p.whole = r.ofID[idOf(o.Whole)]
			p.survives = r.Now[o.Whole] != nil
		}
	}
	return nil
}

// addEntries gives the pieces pg_dump's statements and order. A table's columns follow it.
func (r *Recovery) addEntries(ctx context.Context) (err error) {
	columns := map[objectID][]*piece{}
	for _, o := range slices.SortedFunc(slices.Values(r.Destroyed), func(a, b *objects.Object) int { return cmp.Compare(a.Column, b.Column) }) {
		if p := r.ofID[idOf(o.ID)]; p != nil && o.Kind == "column" && r.dump.byObject[idOf(o.Whole)] != nil {
			p.kind, columns[idOf(o.Whole)] = "COLUMN", append(columns[idOf(o.Whole)], p)
		}
	}
	for _, e := range r.dump.entries {
		p := r.ofID[e.object]
		var needs []*piece
		for _, id := range e.dependencies {
			if d := r.ofEntry[id]; d != nil && d.kind != "INDEX ATTACH" {
				needs = append(needs, d)
			}
		}
		label := strings.ToLower(e.kind) + " " + e.tag
		switch {
		case e.kind == "INDEX ATTACH": // the order of its dependencies varies
			p = &piece{label: label}
		case e.object.class == noClass && len(e.dependencies) > 0 && r.ofEntry[e.dependencies[0]] != nil:
			p = &piece{label: label, whole: r.ofEntry[e.dependencies[0]]}
			if len(e.dependencies) > 1 {
				p.parent = r.ofEntry[e.dependencies[1]]
			}
		}
		if p != nil {
			p.kind, p.inline, p.needs, p.phase, r.ofEntry[e.id] = cmp.Or(e.kind, "INLINE"), e.kind == "", needs, phaseOf(e), r.add(p)
			if p.sql, err = r.dump.statements(ctx, e); err != nil {
				return err
			} else if e.kind == "EXTENSION" {
				p.sql, p.seeded = r.withoutInitialRows(p.sql)
			}
		}
		for _, c := range columns[e.object] {
			r.add(c).needs = slices.Clone(needs)
		}
	}
	for _, o := range r.Destroyed {
		if p := r.ofID[idOf(o.ID)]; p != nil && p.kind == "" {
			r.add(p)
		}
	}
	return nil
}

// withoutInitialRows makes the statements for an extension empty those new tables whose old rows all return.
func (r *Recovery) withoutInitialRows(sql string) (_ string, seeded bool) {
	var tables []string
	for _, o := range r.Destroyed {
		name, known := r.dump.namings[idOf(o.ID)]
		if known && o.Kind == "table" && o.Internal && o.Irrecoverable == "" && !r.SomeRows && (r.Tables == nil || slices.Contains(r.Tables, o.OID)) {
			tables = append(tables, name.identity)
		} else if o.Kind == "table" && o.Internal {
			seeded = true
		}
	}
	return sqlscript.Do(fmt.Sprintf(`DECLARE
    absent text[] := ARRAY(SELECT t FROM unnest(ARRAY[%s]::text[]) t WHERE to_regclass(t) IS NULL);
BEGIN
    EXECUTE %s;
    EXECUTE (SELECT concat(string_agg('DELETE FROM ONLY ' || t, ';')) FROM unnest(absent) t WHERE to_regclass(t) IS NOT NULL);
END`, sqlscript.Literals(tables), session.Literal(sql))), seeded
}

// addDetails adds what only the catalogs tell; see detailsQuery.
func (r *Recovery) addDetails(ctx context.Context) error {
	if err := session.Exec(ctx, r.dump.source.conn, nullableFunction); err != nil {
		return err
	}
	return r.dump.source.queryObjects(ctx, detailsQuery, slices.Collect(maps.Keys(r.ofID)), func(o objectID, row []string) {
		p, sql, condition := r.ofID[o], row[1], row[2]
		follow := func(what string, in phase) *piece {
			return r.add(&piece{kind: kindDetail, label: what + " of " + p.label, sql: sql, present: condition, phase: in, whole: p})
		}
		switch row[0] {
		case "column":
			p.sql, p.phase = sql, phaseDefine
		case "completion":
			p.completion = sql
		case "suspension":
			follow("the unchecked rows", phaseDefine).sql = sqlscript.Do(sql)
		case "bounds":
			p.bounds = sql
		case "member":
			p.sql = sql
			p.kind = kindDetail
		case "generated":
			p.sql, p.phase = sql, phaseDefaults
		case "properties":
			follow("the properties", phaseColumns)
		case "fill":
			if !r.SomeRows {
				follow("the default values", phaseColumns).sql = sqlscript.UnderDatabaseSettings(sqlscript.Do(sql))
			}
		case "not null":
			follow("NOT NULL", phaseColumns)
		case "refresh":
			follow("the rows", phaseRefresh).sql = refreshView(sql)
			p.populated = sql
		case "row security", "the value":
			follow(row[0], phaseRest).inline = true
		case "the replica identity":
			follow(row[0], phaseKeys).inline = true
		case "identity":
			p.kind, p.present = "IDENTITY", condition
		case "equivalent":
			p.present += " OR " + condition
		case "validate":
			p.validate = sql
		case "partitioned":
			p.partitioned = true
		case "parent":
			p.parent = r.ofID[objectID{o.class, row[1], "0"}]
		case "user":
			if user := r.ofID[objectID{row[1], row[2], "0"}]; user != nil && user != p.whole {
				user.needs = append(user.needs, p)
			}
		case "partition":
			r.add(&piece{kind: "ALIGN", label: "the later columns of " + p.label, sql: sqlscript.Do(fmt.Sprintf(alignPartition, sql)),
				phase: phaseKeys, whole: p, parent: r.ofID[relationID(row[2])]})
		}
	})
}

// grantKinds maps the kinds of object whose keyword in GRANT differs.
var grantKinds = map[string]string{
	"view": "table", "materialized view": "table", "foreign table": "table", "column": "table", "function": "routine",
	"server": "foreign server", "foreign-data wrapper": "foreign data wrapper",
}

// addGrants adds the privileges that were revoked, and those of destroyed objects for their successors, among which
// are the members of a restored extension.
func (r *Recovery) addGrants(ctx context.Context) error {
	rows, err := session.Query(ctx, r.dump.source.conn, `SELECT oid, quote_ident(rolname) FROM pg_roles UNION ALL SELECT 0, 'PUBLIC'`)
	if err != nil {
		return err
	}
	roles := map[string]string{}
	for _, row := range rows {
		roles[row[0]] = row[1]
	}
	for _, o := range r.Destroyed {
		if r.Then[o.ID] == nil || o.Catalog.Shared || o.Kind == "policy" || (r.ofID[idOf(o.ID)] == nil && !o.Internal) {
			continue
		}
		r.addGrantsOf(o, roles, func(g objects.Grant) bool { // other than those of a new object
			if g.Grantee == 0 {
				return o.Kind != "function" && o.Kind != "type" && o.Kind != "language"
			}
			return g.Grantee != o.Owner
		})
	}
	for _, o := range r.Revoked {
		if o.Irrecoverable != "" && o.Irrecoverable != objects.Unlogged && !o.Catalog.Shared {
			r.add(&piece{label: "the grants on " + o.Label, present: "false", irrecoverable: o.Irrecoverable, selected: slices.Contains(r.Tables, o.OID)})
		}
		switch {
		case r.Then[o.ID] == nil, r.Now[o.ID] == nil:
		case o.Kind == "policy":
			r.addPolicyRoles(o, roles)
		default:
			r.addGrantsOf(o, roles, func(g objects.Grant) bool { return slices.Contains(o.Grants, g) })
		}
	}
	return nil
}

// addGrantsOf adds those of an object's original grants that are lost. roles has the names by OID.
func (r *Recovery) addGrantsOf(o *objects.Object, roles map[string]string, lost func(objects.Grant) bool) {
	name := r.dump.namings[idOf(o.ID)]
	whole := r.ofID[idOf(o.ID)]
	column := ""
	if o.Column != 0 {
		table := cmp.Or(r.Now[o.Whole], r.Then[o.Whole])
		column = " (" + pgx.Identifier{cmp.Or(r.Now[o.ID], r.Then[o.ID]).Name}.Sanitize() + ")"
		name.identity = pgx.Identifier{table.Schema, table.Name}.Sanitize()
		whole = r.ofID[idOf(o.Whole)]
	}
	for _, g := range r.Then[o.ID].Grants {
		if !lost(g) {
			continue
		}
		role := roles[fmt.Sprint(g.Grantee)]
		to := role
		if g.Option {
			to += " WITH GRANT OPTION"
		}
		p := r.add(&piece{
			kind: kindDetail, label: fmt.Sprintf("grant of %s on %s to %s", g.Privilege, o.Label, to), phase: phasePrivileges, whole: whole, inline: true,
			sql:      fmt.Sprintf("GRANT %s%s ON %s %s TO %s", g.Privilege, column, cmp.Or(grantKinds[o.Kind], o.Kind), name.identity, to),
			present:  fmt.Sprintf("pg_temp.everpage_exists(%s, %s)", name.address, sqlscript.Literals([]string{o.Catalog.ACL, role, g.Privilege, fmt.Sprint(g.Option)})),
			selected: o.Class == objects.Relations && slices.Contains(r.Tables, o.OID),
		})
		if o.Kind == "role" {
			p.irrecoverable = o.Irrecoverable
			p.present = fmt.Sprintf("pg_has_role(to_regrole(%s), '%d'::oid, 'MEMBER')", session.Literal(role), o.OID)
		}
	}
}

// narrow selects what went with the selected tables, and what that needs, other than tables and their columns.
func (r *Recovery) narrow(ctx context.Context) error {
	var roots []objectID
	for _, oid := range r.Tables {
		roots = append(roots, relationID(fmt.Sprint(oid)))
	}
	if r.Related {
		if err := r.dump.source.queryObjects(ctx, relatedQuery, roots, func(o objectID, _ []string) { roots = append(roots, o) }); err != nil {
			return err
		}
	}
	went, err := r.dump.source.cascade(ctx, roots...)
	for id, p := range r.ofID {
		p.selected = went[id] && id.column == "0" || went[objectID{id.class, id.oid, "0"}]
	}
	for again := true; again; {
		again = false
		for _, p := range r.pieces {
			if !p.selected && (r.Tables == nil || p.whole != nil && p.whole.selected) {
				p.selected, again = true, true
			}
			for _, n := range p.needs {
				if p.selected && !n.selected && n.kind != "TABLE" && n.kind != "COLUMN" {
					n.selected, again = true, true
				}
			}
		}
	}
	return err
}

// relatedQuery returns the tables that depend on the given ones by foreign keys, and all that those refer to.
const relatedQuery = `WITH RECURSIVE down (id) AS (SELECT objid FROM ` + objectsItem + ` UNION SELECT conrelid FROM down JOIN pg_constraint ON confrelid = id),
		up AS (TABLE down UNION SELECT confrelid FROM up JOIN pg_constraint ON conrelid = id AND contype = 'f')
	SELECT 'pg_class'::regclass::oid, id, 0 FROM up`

// nullableFunction returns a type, or if it is a domain that rejects NULL, its nearest base type that does not. A
// restored column has that type until it has its values.
const nullableFunction = `CREATE FUNCTION pg_temp.everpage_nullable(type oid, modifier int) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    EXECUTE 'SELECT NULL::' || format_type(type, modifier);
    RETURN format_type(type, modifier);
EXCEPTION WHEN not_null_violation OR check_violation THEN
    RETURN (SELECT pg_temp.everpage_nullable(typbasetype, typtypmod) FROM pg_type WHERE oid = type);
WHEN OTHERS THEN
    RETURN format_type(type, modifier);
END $$`

// detailsQuery returns facts about objects: the name of each, and usually a statement and a condition for the
// destination. An index or constraint is equivalent to a newer one that differs only in its name.
const detailsQuery = `SELECT o.*, what, a, b FROM ` + objectsItem + `, LATERAL (
	SELECT v.* FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum),
		format('ALTER TABLE %s ALTER %I SET ', attrelid::regclass, attname) alter_column, format_type(atttypid, atttypmod) final,
		coalesce(CASE WHEN typtype = 'd' AND typdefaultbin IS NULL AND attgenerated = '' THEN pg_temp.everpage_nullable(atttypid, atttypmod) END, final) interim, LATERAL (VALUES
		(CASE attgenerated WHEN '' THEN 'column' ELSE 'generated' END, true, CASE attinhcount WHEN 0 THEN concat(
			format('ALTER TABLE %s ADD %I %s', attrelid::regclass, attname, interim),
			' COLLATE ' || nullif(attcollation, typcollation)::regcollation,
			' GENERATED ALWAYS AS (' || pg_get_expr(adbin, adrelid) || CASE attgenerated WHEN 's' THEN ') STORED' WHEN 'v' THEN ')' END) END, ''),
		('completion', interim <> final AND attinhcount = 0, format('ALTER TABLE %s ALTER %I TYPE %s%s USING coalesce(%2$I, %5$s)', attrelid::regclass, attname, final,
			' COLLATE ' || nullif(attcollation, 0)::regcollation, coalesce(pg_get_expr(adbin, adrelid), 'NULL')), ''),
		('fill', ` + sqlscript.NotNull + ` AND atthasdef AND attgenerated = '',
			format('BEGIN IF EXISTS (SELECT FROM %1$s t WHERE t.%2$I IS NOT DISTINCT FROM NULL) THEN
				UPDATE %1$s t SET %2$I = DEFAULT WHERE t.%2$I IS NOT DISTINCT FROM NULL; END IF; END', attrelid::regclass, attname), ''),
		('not null', attnotnull AND NOT EXISTS (SELECT FROM pg_constraint WHERE (conrelid, contype, conkey[1]) = (attrelid, 'n', attnum) AND NOT (convalidated AND conislocal)),
			(SELECT coalesce(min(format('ALTER TABLE %s ADD CONSTRAINT %I %s', attrelid::regclass, conname, pg_get_constraintdef(oid))), alter_column || 'NOT NULL')
				FROM pg_constraint WHERE (conrelid, contype, conkey[1], coninhcount) = (attrelid, 'n', attnum, 0)), ''),
		('properties', true, concat_ws(';', format('COMMENT ON COLUMN %s.%I IS ', attrelid::regclass, attname) || quote_literal(col_description(attrelid, attnum)),
			alter_column || 'STATISTICS ' || nullif(attstattarget, -1), alter_column || '(' || array_to_string(attoptions, ', ') || ')',
			alter_column || 'COMPRESSION ' || CASE attcompression WHEN 'p' THEN 'pglz' WHEN 'l' THEN 'lz4' END,
			alter_column || 'STORAGE ' || CASE nullif(attstorage, typstorage) WHEN 'p' THEN 'PLAIN' WHEN 'e' THEN 'EXTERNAL' WHEN 'm' THEN 'MAIN' WHEN 'x' THEN 'EXTENDED' END,
			(SELECT string_agg(format('ALTER TABLE %s ALTER %I OPTIONS (%I %L)', attrelid::regclass, attname, option_name, option_value), ';')
				FROM pg_options_to_table(attfdwoptions))), '')) v
		WHERE (attrelid, attnum) = (objid, objsubid)
	UNION ALL SELECT v.* FROM pg_class c LEFT JOIN pg_index i ON indexrelid = c.oid LEFT JOIN pg_sequence ON seqrelid = c.oid
		LEFT JOIN pg_inherits ON inhrelid = c.oid AND relispartition, concat(c.oid::regclass) name,
		LATERAL (SELECT pg_sequence_last_value(seqrelid)::numeric + seqincrement) s (following), LATERAL (VALUES
		('refresh', relkind = 'm' AND relispopulated, name, ''), ('partitioned', relkind = 'I', '', ''),
		('partition', relispartition AND relkind IN ('r', 'p'), format('%L, %L', name, inhparent::regclass), inhparent::text),
		('bounds', relispartition AND relkind IN ('r', 'p'),
			format('%L, %L, %L', name, inhparent::regclass, CASE WHEN relkind IN ('r', 'p') THEN pg_get_partition_constraintdef(c.oid) END), ''),
		('row security', relrowsecurity, concat('ALTER TABLE ', name, ' ENABLE ROW LEVEL SECURITY', CASE WHEN relforcerowsecurity THEN ', FORCE ROW LEVEL SECURITY' END),
			format('(SELECT relrowsecurity AND relforcerowsecurity >= %L FROM pg_class WHERE oid = to_regclass(%L))', relforcerowsecurity, name)),
		('the value', NOT seqcycle AND following BETWEEN seqmin AND seqmax,
			format('ALTER SEQUENCE %1$s NO CYCLE; SELECT setval(%1$L, %2$s) FROM %1$s WHERE (%2$s - last_value::numeric) * %3$s >= 0', name, following - seqincrement, seqincrement),
			format('NOT EXISTS (SELECT FROM pg_sequence WHERE seqrelid = to_regclass(%L) AND NOT seqcycle AND seqincrement = %s AND %3$s BETWEEN seqmin AND seqmax
				AND (%3$s - coalesce(pg_sequence_last_value(seqrelid)::numeric + seqincrement, seqstart)) * seqincrement > 0)', name, seqincrement, following)),
		('equivalent', relkind IN ('i', 'I'), '', format('EXISTS (SELECT FROM pg_index WHERE indrelid = to_regclass(%L) AND indexrelid <> ALL (%L)
				AND indisvalid AND indisunique = %L AND substring(pg_get_indexdef(indexrelid), '' USING .*'') = %L)', indrelid::regclass,
			ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = i.indrelid), indisunique, substring(pg_get_indexdef(indexrelid), ' USING .*')))) v
		WHERE (c.tableoid, c.oid, 0) = (classid, objid, objsubid)
	UNION ALL SELECT v.* FROM pg_constraint c, LATERAL (SELECT bool_or(relkind = 'p') FROM pg_class WHERE oid IN (conrelid, confrelid)) p (partitioned), LATERAL (VALUES
		('partitioned', partitioned, '', ''),
		('validate', contype = 'f' AND convalidated AND NOT partitioned, format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname), ''),
		('equivalent', conrelid <> 0, '', format('EXISTS (SELECT FROM pg_constraint WHERE conrelid = to_regclass(%L) AND oid <> ALL (%L)
				AND contype = %L AND (contype = ''p'' OR pg_get_constraintdef(oid) = %L))', conrelid::regclass,
			ARRAY(SELECT oid FROM pg_constraint WHERE conrelid = c.conrelid), contype, pg_get_constraintdef(c.oid)))) v
		WHERE (c.tableoid, c.oid) = (classid, objid)
	UNION ALL SELECT v.* FROM pg_depend d LEFT JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid), LATERAL (VALUES
		('parent', deptype = 'P', refobjid::text, ''),
		(CASE d.classid WHEN refclassid THEN 'identity' ELSE 'equivalent' END,
			attnum > 0 AND (deptype = 'i' OR deptype = 'a' AND d.classid = 'pg_attrdef'::regclass), '',
			format('(SELECT atthasdef OR attidentity <> '''' FROM pg_attribute WHERE attrelid = to_regclass(%L) AND attname = %L)', attrelid::regclass, attname))) v
		WHERE (d.classid, d.objid, d.objsubid, 0) = (o.classid, o.objid, 0, o.objsubid)
	UNION ALL SELECT 'user', true, CASE WHEN ev_class IS NULL THEN d.classid ELSE refclassid END::text, coalesce(ev_class, d.objid)::text
		FROM pg_depend d LEFT JOIN pg_rewrite w ON (w.tableoid, w.oid, rulename) = (d.classid, d.objid, '_RETURN')
		WHERE (refclassid, refobjid, refobjsubid) = (o.classid, o.objid, o.objsubid) AND refobjsubid > 0` + replicaIdentityDetails + suspensionDetails + `
	UNION ALL SELECT 'member', true, format('ALTER OPERATOR FAMILY %s ADD OPERATOR %s %s%s', (pg_identify_object('pg_opfamily'::regclass, amopfamily, 0)).identity,
			amopstrategy, amopopr::regoperator, (SELECT format(' FOR ORDER BY %s.%I', opfnamespace::regnamespace, opfname) FROM pg_opfamily WHERE oid = amopsortfamily)), ''
		FROM pg_amop WHERE (tableoid, oid) = (classid, objid)
	UNION ALL SELECT 'member', true, format('ALTER OPERATOR FAMILY %s ADD FUNCTION %s (%s, %s) %s', (pg_identify_object('pg_opfamily'::regclass, amprocfamily, 0)).identity,
			amprocnum, amproclefttype::regtype, amprocrighttype::regtype, amproc::regprocedure), ''
		FROM pg_amproc WHERE (tableoid, oid) = (classid, objid)
	) f (what, holds, a, b) WHERE holds ORDER BY what, 1, 2, 3`

package rescue

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/sqlscript"
)

// restorer brings tables and schemas back with their definitions. The destination decides which units it lacks, so that
// a script does the same as a connection, whenever it runs.
type restorer struct {
	*Batch
	*selection
	sink    sink
	namings map[objectID]naming
	result  Result

	preData, postData []step
	omitSubscriptions string // statements that complete the units' omissions, each after a semicolon
}

// step is a statement on the destination, and what it creates.
type step struct{ label, sql string }

// prepare reads all that it needs from the source's catalogs, before any code of the source's users can run.
func (r *restorer) prepare(ctx context.Context, from *source, encoding string) (err error) {
	var roots []objectID
	var named []*table
	for _, request := range r.Tables {
		t, err := from.find(ctx, request.Table)
		if err != nil {
			return err
		}
		roots, named = append(roots, relationID(t.oid)), append(named, t)
	}
	for _, name := range r.Schemas {
		schema, err := from.findSchema(ctx, name)
		if err != nil {
			return err
		}
		roots = append(roots, schema)
	}
	entries, err := r.Definitions.definitions(ctx, encoding)
	if err != nil {
		return err
	}
	if r.selection, err = selectDefinitions(ctx, from, entries, roots); err != nil {
		return err
	}
	for _, t := range named {
		if r.byObject[relationID(t.oid)] == nil {
			return fmt.Errorf("pg_dump does not write the definition of %s.%s, which belongs to an extension or to the system: rescue its rows without --definition", t.schema, t.name)
		}
		if len(roots) == 1 {
			r.result.Table, r.result.As = t.schema+"."+t.name, t.schema+"."+t.name
		}
	}
	if err := r.plan(ctx); err != nil {
		return err
	}
	if err := r.planReplication(ctx); err != nil {
		return err
	}
	return r.describeTables(ctx)
}

func (r *restorer) describeTables(ctx context.Context) (err error) {
	var unlogged []string
	for _, m := range r.filled() {
		if m.columns, err = columnsOf(ctx, r.source.conn, m.oid); err != nil {
			return err
		}
		if m.derived {
			r.preData = append(r.preData, step{"table " + m.quoted(), checkColumns(m.quoted(), m.columns, "rescue only the rows, without --definition")})
		}
		m.columns = slices.DeleteFunc(m.columns, func(c column) bool { return c.generated })
		if m.unlogged && !m.partitioned {
			unlogged = append(unlogged, m.schema+"."+m.name)
		}
	}
	if list := strings.Join(unlogged, ", "); list != "" && !r.EmptyUnlogged {
		return fmt.Errorf("the rows of unlogged tables are not in the WAL: %s; --empty-unlogged creates these tables without rows", list)
	} else if list != "" {
		r.result.Lacks = append(r.result.Lacks, "the rows of unlogged tables: "+list)
	}
	return nil
}

// plan turns the selected entries into steps.
func (r *restorer) plan(ctx context.Context) (err error) {
	preData, postData := r.ordered()
	var objects []objectID
	for _, e := range slices.Concat(preData, postData) {
		if e.object.class != noClass {
			objects = append(objects, e.object)
		}
	}
	if err := r.noteInvalidIndexes(ctx, objects); err != nil {
		return err
	}
	for _, u := range r.used {
		objects = append(objects, u.object)
	}
	if r.namings, err = r.source.namings(ctx, objects); err != nil {
		return err
	}
	var refresh []step
	for i, e := range slices.Concat(preData, postData) {
		sql, err := r.statements(ctx, e)
		if err != nil {
			return err
		}
		omits, err := r.source.omissions(ctx, e)
		if err != nil {
			return err
		}
		r.unitOf(e).omits = append(r.unitOf(e).omits, omits...)
		if i < len(preData) {
			r.preData = append(r.preData, r.step(e, sql))
		} else {
			r.postData = append(r.postData, r.step(e, sql))
		}
		if e.kind != "MATERIALIZED VIEW" {
			continue
		}
		populated, err := session.Query(ctx, r.source.conn, "SELECT FROM pg_class WHERE oid = $1::oid AND relispopulated", e.object.oid)
		if err != nil {
			return err
		}
		if len(populated) > 0 {
			refresh = append(refresh, r.step(e, refreshView(r.namings[e.object].identity)))
		}
	}
	if len(refresh) > 0 {
		r.result.Notes = append(r.result.Notes, "materialized views that are created are refreshed from the current tables")
	}
	r.postData = append(r.postData, refresh...)
	return nil
}

// step makes a step that runs sql if the unit of e is created.
func (r *restorer) step(e *entry, sql string) step {
	u := r.unitOf(e)
	name, ok := r.namings[e.object]
	if !ok {
		name = r.namings[u.object]
	}
	return step{name.label, fmt.Sprintf("CALL pg_temp.everpage_create(%d, %s)", u.id, sqlscript.DollarQuoted(evaluated(e.kind, sql)))}
}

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
			list = append(list, fmt.Sprintf("CALL pg_temp.everpage_reset_privileges(%s);", literals([]string{granted, identity})))
		}
	}
	closing, err := r.source.closeRoutines(ctx, e)
	if err != nil {
		return "", err
	}
	list = append(list, closing...)
	return strings.TrimSpace(strings.Join(append(list, e.privileges), "\n")), nil
}

func (r *restorer) load(ctx context.Context) (*Result, error) {
	if err := r.decide(ctx); err != nil {
		return nil, err
	}
	if err := r.run(ctx, r.preData); err != nil {
		return nil, err
	}
	var filled []sequences.Table
	for _, m := range r.filled() {
		if m.partitioned || m.unlogged {
			continue
		}
		filled = append(filled, sequences.Table{Name: m.quoted()})
		if err := r.fill(ctx, m); err != nil {
			return nil, fmt.Errorf("could not copy the rows of %s.%s: %w", m.schema, m.name, err)
		}
	}
	if err := r.run(ctx, r.postData); err != nil {
		return nil, err
	}
	if err := r.checkReferences(ctx); err != nil {
		return nil, err
	}
	if err := r.checkComplete(ctx); err != nil { // only now is it known whether indexes are valid
		return nil, err
	}
	if err := r.result.advanceSequences(ctx, r.sink, r.history.sequences, filled...); err != nil {
		return nil, err
	}
	outcomes, err := r.sink.query(ctx, outcomesQuery)
	if err != nil {
		return nil, err
	}
	for _, o := range outcomes {
		list := map[string]*[]string{"created": &r.result.Created, "left alone": &r.result.Existing, "not created": &r.result.Lacks}[o[0]]
		*list = append(*list, o[1])
	}
	return &r.result, r.sink.exec(ctx, "DROP PROCEDURE pg_temp.everpage_create, pg_temp.everpage_evaluate, pg_temp.everpage_reset_privileges")
}

// decide has the destination find out which units it creates.
func (r *restorer) decide(ctx context.Context) error {
	var rows []string
	for _, u := range r.used {
		var needs []string
		for needed := range u.needs {
			needs = append(needs, strconv.Itoa(needed.id))
		}
		slices.Sort(needs)
		name := r.namings[u.object]
		rows = append(rows, fmt.Sprintf("\n    (%d, '%s', '{%s}', ARRAY[%s]::text[], %s, %s)",
			u.id, u.role, strings.Join(needs, ","), literals(u.omits), session.Literal(name.label), name.address))
	}
	if err := r.sink.exec(ctx, setUp+"INSERT INTO pg_temp.everpage_units VALUES"+strings.Join(rows, ",")+r.omitSubscriptions+";\n"+sqlscript.Do(decideUnits)); err != nil {
		return err
	}
	return r.checkComplete(ctx)
}

// checkComplete has the destination fail if anything is left out that the user did not accept.
func (r *restorer) checkComplete(ctx context.Context) error {
	if r.AllowPartial {
		return nil
	}
	return r.sink.exec(ctx, sqlscript.Do(requireAll))
}

func (r *restorer) run(ctx context.Context, steps []step) error {
	for _, s := range steps {
		if err := r.sink.exec(ctx, s.sql); sqlscript.State(err) == foreignKeyViolation {
			return fmt.Errorf("could not restore %s, so nothing was written: correct the rows, or add it as NOT VALID with --skip-conflicts: %w", s.label, err)
		} else if err != nil {
			return fmt.Errorf("could not restore %s, so nothing was written: %w", s.label, err)
		}
	}
	return nil
}

// fill copies the rows of a table, which has no triggers or rules yet.
func (r *restorer) fill(ctx context.Context, m *member) error {
	into := m
	for p := m.parent; p != nil; p = p.parent {
		if p.hashed { // the hash of an enum value changes when the type is created again
			into = p
		}
	}
	j := &job{Request: Request{As: m.name, SkipConflicts: r.SkipConflicts}, source: r.source, table: m.table, sink: r.sink}
	m.userPath = session.Exec(ctx, r.source.conn, "EXPLAIN "+m.query(m.columns)) != nil
	err := j.load(ctx, func() error { return j.copyUnpublished(ctx, into.quoted()) })
	r.result.add(j.report())
	return err
}

// setUp creates the temporary objects of a rescue.
var setUp = setUpStatements + `CREATE TEMPORARY TABLE everpage_units (
    id int PRIMARY KEY, role text, needs int[], omits text[], label text, type text, names text[], arguments text[],
    state text, missing text) ON COMMIT DROP;
CREATE PROCEDURE pg_temp.everpage_create(unit int, statements text) LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT state FROM pg_temp.everpage_units WHERE id = unit) = 'created' THEN
        EXECUTE statements;
    END IF;
END $$;
`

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
        FOR who IN SELECT DISTINCT ` + granteeName + ` FROM aclexplode(acl) LOOP
            EXECUTE format('REVOKE ALL ON %s %s FROM %s', kind, object, who);
        END LOOP;
        EXECUTE format('GRANT ALL ON %s %s TO %s%s', kind, object, owner, CASE WHEN kind IN ('ROUTINE', 'TYPE') THEN ', PUBLIC' END);
    END IF;
END $$;
`

// decideUnits sets the state of each unit, according to its role. The state of an unneeded prerequisite stays NULL.
const decideUnits = `DECLARE
    u record;
BEGIN
    FOR u IN TABLE pg_temp.everpage_units LOOP
        BEGIN
            PERFORM pg_get_object_address(u.type, u.names, u.arguments);
        EXCEPTION
            WHEN wrong_object_type THEN NULL; -- an object of another kind has the name
            WHEN undefined_object OR undefined_table OR undefined_column OR undefined_function OR invalid_schema_name OR invalid_parameter_value THEN CONTINUE;
        END;
        IF u.role = 'table' THEN
            RAISE '% already exists in the destination: drop or rename it, rescue only the missing tables with --table, or only rows, without --definition', u.label;
        END IF;
        UPDATE pg_temp.everpage_units SET state = 'left alone' WHERE id = u.id;
    END LOOP;
    UPDATE pg_temp.everpage_units SET state = 'not created' WHERE state IS NULL AND role IN ('external', 'lost');
    LOOP
        UPDATE pg_temp.everpage_units a SET state = 'not created', missing = coalesce(b.missing, b.label) FROM pg_temp.everpage_units b
            WHERE a.state IS NULL AND b.id = ANY (a.needs) AND b.state = 'not created';
        EXIT WHEN NOT FOUND;
    END LOOP;
    FOR u IN SELECT * FROM pg_temp.everpage_units WHERE role = 'table' AND state = 'not created' ORDER BY id LOOP
        RAISE '% needs %, which the destination lacks: rescue that first, or together with it', u.label, u.missing;
    END LOOP;
    UPDATE pg_temp.everpage_units SET state = 'created' WHERE state IS NULL AND role <> 'prerequisite';
    LOOP
        UPDATE pg_temp.everpage_units SET state = 'created'
            WHERE state IS NULL AND id IN (SELECT unnest(needs) FROM pg_temp.everpage_units WHERE state = 'created');
        EXIT WHEN NOT FOUND;
    END LOOP;
END`

// outcomesQuery lists what happens to the objects. One that exists although it needs a created one is not the original,
// but another object of its name: a view or a sequence that has followed a renamed table, for example.
const outcomesQuery = `SELECT o.* FROM pg_temp.everpage_units u, LATERAL (
        SELECT state = 'left alone' AND EXISTS (SELECT FROM pg_temp.everpage_units WHERE id = ANY (u.needs) AND state = 'created')) t (taken), LATERAL (
        SELECT CASE WHEN taken THEN 'not created' ELSE state END, label || CASE
                WHEN taken THEN ', because another object has its name now'
                WHEN missing IS NOT NULL THEN ', which needs ' || missing
                WHEN state = 'created' AND type = 'extension' THEN ', with only its initial rows and privileges'
                WHEN state = 'not created' AND type = 'table column' THEN ', which --column brings back' ELSE '' END
            WHERE state = 'created' OR role IN ('dependent', 'lost')
        UNION ALL SELECT 'not created', unnest(omits) WHERE state = 'created'
        UNION ALL SELECT 'not created', label || ' on all current partitions, without which it is invalid'
            WHERE state = 'created' AND type = 'index' AND EXISTS (SELECT FROM pg_index JOIN pg_class c ON c.oid = indexrelid
                JOIN pg_namespace n ON n.oid = relnamespace WHERE relname = names[2] AND nspname = names[1] AND NOT indisvalid)) o (outcome, object)
    ORDER BY 1, 2`

const requireAll = `DECLARE
    omitted text := (SELECT string_agg(object, E'\n' ORDER BY object) FROM (` + outcomesQuery + `) o WHERE outcome = 'not created');
BEGIN
    IF omitted IS NOT NULL THEN
        RAISE 'not everything can be restored, so nothing was written: add missing tables with --table, rename objects that are in the way, or restore the rest with --allow-partial'
            USING DETAIL = E'These cannot be restored:\n' || omitted;
    END IF;
END`

// addForeignKey takes the statement that adds a foreign key, and the key's label.
const addForeignKey = `DECLARE
    statement text := %s;
BEGIN
    EXECUTE statement;
EXCEPTION WHEN foreign_key_violation THEN
    EXECUTE statement || ' NOT VALID';
    RAISE WARNING '%% is added as NOT VALID, because existing rows violate it', %s;
END`

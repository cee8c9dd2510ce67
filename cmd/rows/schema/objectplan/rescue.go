package objectplan

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
)

// Request says what a rescue brings back.
type Request struct {
	Tables, Schemas []string // OIDs
	Encoding        string   // of the sessions on the source and the destination
	SkipConflicts   bool     // add violated foreign keys as NOT VALID
}

// Rescue is the plan for a Request. The destination runs Decide and Before, receives the rows of Tables, and runs After.
// It can then be asked OutcomesQuery, and ends with CleanUp.
type Rescue struct {
	Decide        string
	Before, After []Step
	Tables        []string // the OIDs of the tables that are created, in pg_dump's order
	ForeignKeys   []ForeignKey
	Undefined     []string // those of Request.Tables that pg_dump does not write
	Notes         []string
}

// Step is a statement on the destination, and what it creates.
type Step struct{ Label, SQL string }

// ForeignKey is one that a Rescue may create.
type ForeignKey struct {
	OID, Label string
	Created    string // a condition that holds on the destination if it does
}

// CleanUp drops the temporary routines of a Rescue.
const CleanUp = "DROP PROCEDURE pg_temp.everpage_create, pg_temp.everpage_evaluate, pg_temp.everpage_reset_privileges"

type restorer struct {
	Request
	*selection
	namings map[objectID]naming
	result  Rescue

	omitSubscriptions string // statements that complete the units' omissions, each after a semicolon
}

// PlanRescue takes a superuser's session on the source, with the search path pg_catalog.
func PlanRescue(ctx context.Context, conn *pgconn.PgConn, dumper *pgdump.Dumper, request Request) (*Rescue, error) {
	r := &restorer{Request: request}
	var roots []objectID
	for _, oid := range r.Tables {
		roots = append(roots, relationID(oid))
	}
	for _, oid := range r.Schemas {
		roots = append(roots, objectID{namespaceClass, oid, "0"})
	}
	entries, err := dumpEntries(ctx, dumper, r.Encoding)
	if err != nil {
		return nil, err
	}
	if r.selection, err = selectDefinitions(ctx, &source{conn}, entries, roots); err != nil {
		return nil, err
	}
	for _, oid := range r.Tables {
		if r.byObject[relationID(oid)] == nil {
			r.result.Undefined = append(r.result.Undefined, oid)
		}
	}
	if err := r.plan(ctx); err != nil {
		return nil, err
	}
	if err := r.planReplication(ctx); err != nil {
		return nil, err
	}
	r.result.Decide = r.decide()
	return &r.result, nil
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
	var refresh []Step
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
			r.result.Before = append(r.result.Before, r.step(e, sql))
		} else {
			r.result.After = append(r.result.After, r.step(e, sql))
		}
		if e.kind == "TABLE" {
			r.result.Tables = append(r.result.Tables, e.object.oid)
		}
		if e.kind == "FK CONSTRAINT" {
			created := fmt.Sprintf("EXISTS (SELECT FROM pg_temp.everpage_units WHERE id = %d AND state = 'created')", r.unitOf(e).id)
			r.result.ForeignKeys = append(r.result.ForeignKeys, ForeignKey{e.object.oid, r.namings[e.object].label, created})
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
	r.result.After = append(r.result.After, refresh...)
	return nil
}

// step makes a step that runs sql if the unit of e is created.
func (r *restorer) step(e *entry, sql string) Step {
	u := r.unitOf(e)
	name, ok := r.namings[e.object]
	if !ok {
		name = r.namings[u.object]
	}
	return Step{name.label, fmt.Sprintf("CALL pg_temp.everpage_create(%d, %s)", u.id, sqlscript.DollarQuoted(evaluated(e.kind, sql)))}
}

// decide has the destination find out which units it creates.
func (r *restorer) decide() string {
	var rows []string
	for _, u := range r.used {
		var needs []string
		for needed := range u.needs {
			needs = append(needs, strconv.Itoa(needed.id))
		}
		slices.Sort(needs)
		name := r.namings[u.object]
		rows = append(rows, fmt.Sprintf("\n    (%d, '%s', '{%s}', ARRAY[%s]::text[], %s, %s)",
			u.id, u.role, strings.Join(needs, ","), sqlscript.Literals(u.omits), session.Literal(name.label), name.address))
	}
	return setUp + "INSERT INTO pg_temp.everpage_units VALUES" + strings.Join(rows, ",") + r.omitSubscriptions + ";\n" + sqlscript.Do(decideUnits)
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

// OutcomesQuery lists what happens to the objects. One that exists although it needs a created one is not the original,
// but another object of its name: a view or a sequence that has followed a renamed table, for example.
const OutcomesQuery = `SELECT o.* FROM pg_temp.everpage_units u, LATERAL (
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

// RequireAll is the body of a DO statement that fails if anything is left out.
const RequireAll = `DECLARE
    omitted text := (SELECT string_agg(object, E'\n' ORDER BY object) FROM (` + OutcomesQuery + `) o WHERE outcome = 'not created');
BEGIN
    IF omitted IS NOT NULL THEN
        RAISE 'not everything can be restored, so nothing was written: add missing tables with --table, rename objects that are in the way, or restore the rest with --allow-partial'
            USING DETAIL = E'These cannot be restored:\n' || omitted;
    END IF;
END`

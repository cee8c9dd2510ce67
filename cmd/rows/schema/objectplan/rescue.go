package objectplan

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
)

// This file plans the objects of a rescue.

// Request says what a rescue brings back.
type Request struct {
	Tables, Schemas []string         // OIDs
	Encoding        string           // of the sessions on the source and the destination
	SkipConflicts   bool             // add violated foreign keys as NOT VALID
	Objects         objects.Snapshot // of the source, from the history's pages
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

// ForeignKey is one that a Rescue may create.
type ForeignKey struct {
	OID, Label string
	Created    string // a condition that holds on the destination if it does
}

// rescuer makes a Rescue.
type rescuer struct {
	Request
	*graph
	inCascade map[objectID]bool // what DROP ... CASCADE of the requested objects removes
	units     map[*piece]*unit  // by the piece that has no whole
	usedUnits map[*unit]bool    // the dropped ones, and those that they need

	omitSubscriptions string // statements that complete the units' omissions, each after a semicolon
}

// PlanRescue takes a superuser's session on the source, with the search path pg_catalog.
//
// It makes pieces of the whole database, groups them into units, and keeps the units that DROP ... CASCADE of the request
// would remove, with those that they need.
func PlanRescue(ctx context.Context, conn *pgconn.PgConn, dumper *pgdump.Dumper, request Request) (*Rescue, error) {
	from := &source{conn}
	var roots []objectID
	for _, oid := range request.Tables {
		roots = append(roots, relationID(oid))
	}
	for _, oid := range request.Schemas {
		roots = append(roots, objectID{namespaceClass, oid, wholeObject})
	}
	dropped, err := from.dropCascade(ctx, roots...)
	if err != nil {
		return nil, err
	}
	d, err := readDefinitions(ctx, from, dumper, request.Encoding, dropped)
	if err != nil {
		return nil, err
	}
	r := &rescuer{Request: request, graph: newGraph(d), inCascade: dropped, units: map[*piece]*unit{}, usedUnits: map[*unit]bool{}}
	stages := []func(context.Context) error{
		r.addPieces, r.addLostColumns, r.selectUnits, r.findOmissions, r.writeStatements, r.planReplication,
	}
	for _, stage := range stages {
		if err := stage(ctx); err != nil {
			return nil, err
		}
	}
	if err := r.noteInvalidIndexes(ctx, dropped); err != nil {
		return nil, err
	}
	check, err := r.checkRescued(ctx)
	if err != nil {
		return nil, err
	}
	result := r.result()
	if check != "" {
		result.After = append(result.After, Step{"all definitions", check})
	}
	return result, nil
}

// result orders the pieces, and divides their steps into those before and after the rows.
func (r *rescuer) result() *Rescue {
	result := &Rescue{Decide: r.decide(), Notes: r.notes}
	steps := newAgenda()
	for _, p := range r.pieces {
		r.schedule(steps, p)
		switch p.kind {
		case "TABLE":
			result.Tables = append(result.Tables, p.entry.object.oid)
		case "FK CONSTRAINT":
			created := fmt.Sprintf("EXISTS (SELECT FROM pg_temp.everpage_units WHERE id = %d AND state = 'created')", r.unitOf(p).id)
			result.ForeignKeys = append(result.ForeignKeys, ForeignKey{p.entry.object.oid, r.labelOf(p), created})
		}
	}
	result.Before, result.After = steps.split(afterRescuedRows)
	if slices.ContainsFunc(r.pieces, (*piece).needsRefresh) {
		result.Notes = append(result.Notes, "materialized views that are created are refreshed from the current tables")
	}
	for _, oid := range r.Tables {
		if r.entryOf[relationID(oid)] == nil {
			result.Undefined = append(result.Undefined, oid)
		}
	}
	return result
}

// schedule adds a step that creates a piece if the destination creates its unit.
func (r *rescuer) schedule(steps *agenda, p *piece) {
	earliest, sql := p.phase, p.sql
	// The piece needs a table that the rescue does not create, as when a single partition is rescued.
	joinsExisting := slices.ContainsFunc(p.needs, func(n *piece) bool { return n.kind == "TABLE" && r.unitOf(n).role != roleRequiredTable })
	switch {
	case p.kind == "TABLE ATTACH" && joinsExisting: // after the rows, so that the table's triggers do not fire
		earliest = phaseAttach
	case p.kind == "INDEX ATTACH" && joinsExisting && r.unitOf(p).role == roleRequiredTable: // the table adopts it by itself
		return
	case p.kind == "CONSTRAINT", p.kind == "CHECK CONSTRAINT": // a partition may need it to be attached
		earliest = phaseKeys
	case p.kind == "FK CONSTRAINT" && r.SkipConflicts:
		sql = sqlscript.Do(fmt.Sprintf(addForeignKey, session.Literal(strings.TrimSuffix(sql, ";")), session.Literal(r.labelOf(p))))
	}
	call := fmt.Sprintf("CALL pg_temp.everpage_create(%d, %s)", r.unitOf(p).id, sqlscript.DollarQuoted(withNeededSettings(p.kind, sql)))
	steps.add(steps.place(p, earliest), r.labelOf(p), call)
}

// labelOf names a piece, or its unit if it is no object.
func (r *rescuer) labelOf(p *piece) string {
	if p.entry == nil || !p.entry.isObject() {
		return r.namings[r.unitOf(p).object].label
	}
	return r.namings[p.entry.object].label
}

// addForeignKey adds a foreign key, as NOT VALID if rows violate it. It takes pg_dump's statement and the key's label.
const addForeignKey = `DECLARE
    statement text := %s;
BEGIN
    EXECUTE statement;
EXCEPTION WHEN foreign_key_violation THEN
    EXECUTE statement || ' NOT VALID';
    RAISE WARNING '%% is added as NOT VALID, because existing rows violate it', %s;
END`

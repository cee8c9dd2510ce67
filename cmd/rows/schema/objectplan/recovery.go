package objectplan

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/inventory"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file makes the pieces of an undo: one for each destroyed object, down to single columns.

// Loss is what an undo has to restore, apart from rows. See docs/internals/rows.md.
type Loss struct {
	*objects.Difference
	Then, Now  objects.Snapshot       // of the source and of the destination
	Reverted   []objects.Redefinition // those of Redefined that are to be reverted
	LastValues map[pg.Oid]int64       // of the destroyed sequences, when they were dropped
	Tables     []pg.Oid               // unless nil, only what went with these tables is selected
	Related    bool                   // and what went with the tables that foreign keys connect them to
	SomeRows   bool                   // a restored column does not get all of its values back (--where)
}

func (l Loss) existsInSource(id objects.ID) bool { return l.Then[id] != nil }

func (l Loss) existsNow(id objects.ID) bool { return l.Now[id] != nil }

// droppedParts returns the indexes and constraints that no longer exist, although their tables do.
func (l Loss) droppedParts() map[objectID]bool {
	dropped := map[objectID]bool{}
	for id, o := range l.Then {
		isPart := o.Kind == "index" || o.Kind == "constraint"
		if isPart && !l.existsNow(id) && l.existsNow(o.Whole) {
			dropped[idOf(id)] = true
		}
	}
	return dropped
}

func (l Loss) selectsAllTables() bool { return l.Tables == nil }

// userNamedTable is false if the user named none. applyTableChoice then selects all pieces.
func (l Loss) userNamedTable(oid pg.Oid) bool { return slices.Contains(l.Tables, oid) }

// Recovery has the definitions of lost objects. Its texts are in the database's encoding.
type Recovery struct {
	Loss
	Publications map[pg.Oid][]string // those that published each destroyed table, if the server could have subscribers

	*graph
	inventory  inventory.Inventory // the tables and parts that must exist afterwards
	guarded    []guarded           // the relations whose readers are checked
	reversions []reversion         // the pieces of Loss.Reverted
	dropped    map[objectID]bool   // the result of Loss.droppedParts
}

// Recover reads the definitions from a private clone before the loss, which it modifies. conn has session.Params.
//
// It gives the clone's surviving objects their present names, runs pg_dump, and builds the pieces in stages. It does not
// look at the destination; Schedule does.
func Recover(ctx context.Context, conn *pgconn.PgConn, dumper *pgdump.Dumper, loss Loss) (*Recovery, error) {
	if err := session.Exec(ctx, conn, loss.catchUpSQL(dumper.User())); err != nil {
		return nil, err
	}
	destroyed := map[objectID]bool{}
	separate := map[objectID]bool{} // a successor may lack these, even if their table was destroyed too
	for _, o := range loss.Destroyed {
		destroyed[idOf(o.ID)] = true
		if o.Kind == "default" || o.Kind == "constraint" {
			separate[idOf(o.ID)] = true
		}
	}
	d, err := readDefinitions(ctx, &source{conn}, dumper, conn.ParameterStatus("server_encoding"), separate)
	if err != nil {
		return nil, err
	}
	r := &Recovery{Loss: loss, graph: newGraph(d), inventory: inventory.Of(loss.Destroyed, loss.Then, loss.Now), dropped: loss.droppedParts()}
	if err := r.noteInvalidIndexes(ctx, destroyed); err != nil {
		return nil, err
	}
	stages := []func(context.Context) error{
		r.readNames, r.addObjects, r.addDetails, r.addGrants, r.addReversions, r.applyTableChoice, r.findPublications, r.describeAccess,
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
	r := &Recovery{Loss: loss, graph: newGraph(&definitions{source: &source{conn}})}
	if err := session.Exec(ctx, conn, r.catchUpSQL(user)); err != nil {
		return nil, err
	}
	return r, r.describeAccess(ctx)
}

// readNames sets r.namings.
func (r *Recovery) readNames(ctx context.Context) (err error) {
	all := slices.Concat(r.Destroyed, r.Revoked)
	for _, d := range r.Reverted {
		all = append(all, d.Old)
	}
	var named []objectID
	for _, o := range all {
		if o.Kind != "label" && r.existsInSource(o.ID) { // the label of an enum has no address
			named = append(named, idOf(o.ID))
		}
	}
	r.namings, err = r.source.namings(ctx, named)
	return err
}

// addObjects adds the pieces of the destroyed objects, with pg_dump's statements.
func (r *Recovery) addObjects(ctx context.Context) error {
	for _, o := range r.Destroyed {
		r.makePiece(o)
	}
	r.addEntries()
	for _, o := range r.Destroyed {
		p := r.pieceOf[idOf(o.ID)]
		if p == nil {
			continue
		}
		p.whole = r.pieceOf[idOf(o.Whole)]
		p.wholeSurvives = r.existsNow(o.Whole)
		if p.kind == kindUndefined { // unless another statement brings it back, the undo reports it as missing
			r.add(p)
		}
	}
	if err := r.writeStatements(ctx); err != nil {
		return err
	}
	for _, p := range r.pieces {
		if p.kind == "EXTENSION" {
			p.sql, p.keepsInitialRows = r.withoutInitialRows(p.sql)
		}
	}
	return nil
}

// makePiece puts a piece without statements into r.pieceOf. There are three special cases:
//
//   - The object cannot return at all, such as a role. Its piece only reports that.
//   - It comes with another object and never alone, such as a row type or a view's column. It has no piece.
//   - It returns incomplete, such as an unlogged table. What it lacks is a further piece, which only reports that.
func (r *Recovery) makePiece(o *objects.Object) {
	id := idOf(o.ID)
	// An object has no naming if it is the label of an enum, or was created after the source's position. An attribute
	// is a field of a composite type.
	name, known := r.namings[id]
	addressable := known && o.Kind != "attribute"
	// addEntry corrects the phase and includedInWhole if pg_dump has an entry for the object.
	p := &piece{label: o.Label, phase: phaseRest, includedInWhole: true, presentSQL: neverPresent}
	if addressable {
		p.presentSQL = "pg_temp.everpage_exists(" + name.address + ")"
	}
	switch {
	case o.Irrecoverable != "" && (o.Catalog.Shared || !addressable):
		p.whyIrrecoverable = o.Irrecoverable
		p.includedInWhole = false
	case !addressable, o.Internal && r.entryOf[id] == nil, isColumn(o) && !strings.HasSuffix(r.Then[o.Whole].Kind, "table"):
		return
	case o.Irrecoverable != "":
		r.add(&piece{label: "the last state of " + o.Label, presentSQL: neverPresent, whyIrrecoverable: o.Irrecoverable, whole: p})
	}
	if known && o.Label == o.Kind { // it has no name of its own, like a cast
		p.label = name.label
	}
	// A gap is lost with the object and does not return with it, such as a table's place in a subscription.
	for _, gap := range o.Gaps {
		missing := r.add(&piece{label: gap.Label, presentSQL: neverPresent, whyIrrecoverable: gap.Reason, whole: p})
		if gap.Subscription != "" {
			missing.presentSQL = "NOT " + unsubscribed(gap.Subscription, name.identity)
		}
	}
	r.pieceOf[id] = p
}

// addEntries adds pieces in pg_dump's order. The destroyed columns of a table follow its entry, and need what it needs.
func (r *Recovery) addEntries() {
	columns := map[objectID][]*piece{}
	byNumber := func(a, b *objects.Object) int { return cmp.Compare(a.Column, b.Column) }
	for _, o := range slices.SortedFunc(slices.Values(r.Destroyed), byNumber) {
		if p := r.pieceOf[idOf(o.ID)]; p != nil && o.Kind == "column" {
			columns[idOf(o.Whole)] = append(columns[idOf(o.Whole)], p)
		}
	}
	for _, e := range r.entries {
		r.addEntry(e)
		for _, column := range columns[e.object] {
			column.kind = kindColumn
			column.needs = r.needsOf(e)
			r.add(column)
		}
	}
}

// withoutInitialRows makes the statements for an extension empty those new tables whose old rows all return.
//
// CREATE EXTENSION may insert rows of its own, which the returning ones would duplicate. The block notes which tables are
// absent, runs sql, and empties those that have appeared. seeded says that some table keeps its initial rows.
func (r *Recovery) withoutInitialRows(sql string) (_ string, seeded bool) {
	var tables []string
	for _, o := range r.Destroyed {
		name, known := r.namings[idOf(o.ID)]
		ofExtension := o.Kind == "table" && o.Internal
		selected := r.selectsAllTables() || r.userNamedTable(o.OID)
		allRowsReturn := o.Irrecoverable == "" && !r.SomeRows && selected
		if known && ofExtension && allRowsReturn {
			tables = append(tables, name.identity)
		} else if ofExtension {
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

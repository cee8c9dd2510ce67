package objectplan

import (
	"context"
	"slices"
	"strings"
)

// This file turns entries into pieces. An undo and a rescue both put a piece for each object of interest into
// graph.pieceOf, call addEntry for all entries, and then writeStatements.

// piece is an object, or something that belongs to one, with the statements that restore it.
type piece struct {
	kind  string // that of its entry, or one of the constants below
	label string // for messages
	entry *entry // nil if it has none
	sql   string
	phase phase // the earliest

	whole           *piece // nil if it is a part of nothing that is lost
	partitionParent *piece // of a partition's index or attachment: the index or the table that it joins
	needs           []*piece

	viewToRefresh string // the qualified name of a materialized view that had rows

	// Only an undo uses the remaining fields.
	presentSQL       string // a condition under which the destination has it; if empty, it is restored when whole is
	preconditionSQL  string // statements that precede sql, and fail if it must not run
	whyIrrecoverable string // empty if it can be restored
	includedInWhole  bool   // the statements of whole include it
	selected         bool   // the user's choice of tables includes it
	wholeSurvives    bool   // the relation or type that it was a part of still exists
	spansPartitions  bool   // it is an index or a constraint of a partitioned table, or refers to one
	parentDropped    bool   // it is a partition's share of an index or a constraint that the table has lost since
	validateSQL      string // of a foreign key that can be added as NOT VALID: the statement that validates it
	partitionBounds  string // of a partition: the arguments of attachWithRows
	finalTypeSQL     string // of a column: the statement that gives it its type once it has values
	keepsInitialRows bool   // it is an extension whose tables may keep their initial rows
}

// neverPresent is the condition of a piece that no destination has.
const neverPresent = "false"

// canBeLookedUp is false for a piece that only follows its whole, such as a comment.
func (p *piece) canBeLookedUp() bool { return p.presentSQL != "" }

func (p *piece) isIrrecoverable() bool { return p.whyIrrecoverable != "" }

// isObsolete reports whether a partition would have lost this piece anyway, together with an index or a constraint above it.
func (p *piece) isObsolete() bool {
	return p.parentDropped || (p.partitionParent != nil && p.partitionParent.isObsolete())
}

func (p *piece) needsRefresh() bool { return p.viewToRefresh != "" }

// Kinds of piece that pg_dump does not know.
const (
	kindUndefined        = ""         // nothing defines it
	kindDefaultOrCheck   = "INLINE"   // a default or a check that is added to an existing table or domain
	kindColumn           = "COLUMN"   // a column that is added to an existing table
	kindIdentitySequence = "IDENTITY" // the sequence of an identity column
	kindAlignPartition   = "ALIGN"    // what makes a partition match its table
	kindNonObject        = "DETAIL"   // it is no object, and its statements choose their own settings
)

// graph has the pieces that may be restored.
type graph struct {
	*definitions
	namings      map[objectID]naming
	pieces       []*piece // in an order in which they can be created
	pieceOf      map[objectID]*piece
	pieceOfEntry map[int]*piece // by the entry's ID
	notes        []string       // for the report
}

func newGraph(d *definitions) *graph {
	return &graph{definitions: d, pieceOf: map[objectID]*piece{}, pieceOfEntry: map[int]*piece{}}
}

func (g *graph) add(p *piece) *piece {
	g.pieces = append(g.pieces, p)
	return p
}

// addEntry adds the piece of an entry, if it has one. There are three cases:
//
//   - An object has the piece in g.pieceOf.
//   - A comment, a grant or a partition's attachment is no object. It is a part of its first dependency.
//   - The attachment of an index has no whole, because the order of its dependencies varies.
func (g *graph) addEntry(e *entry) {
	p := g.pieceOf[e.object]
	label := strings.ToLower(e.kind) + " " + e.tag
	switch {
	case e.kind == "INDEX ATTACH":
		p = &piece{label: label}
	case !e.isObject() && g.dependency(e, 0) != nil:
		p = &piece{label: label, whole: g.dependency(e, 0), partitionParent: g.dependency(e, 1)}
	case p == nil:
		return
	}
	p.entry = e
	p.kind = e.kind
	p.includedInWhole = e.kind == kindDefaultOrCheck
	p.needs = g.needsOf(e)
	p.phase = phaseOf(e)
	g.pieceOfEntry[e.id] = g.add(p)
}

// dependency returns the piece of an entry's dependency number i, or nil.
func (g *graph) dependency(e *entry, i int) *piece {
	if i >= len(e.dependencies) {
		return nil
	}
	return g.pieceOfEntry[e.dependencies[i]]
}

// needsOf returns the pieces of an entry's dependencies. Those without a piece are not being restored, and are left out.
func (g *graph) needsOf(e *entry) (needs []*piece) {
	for _, id := range e.dependencies {
		// A foreign key comes after the attached indexes of all partitions that it refers to, but needs none of them.
		if p := g.pieceOfEntry[id]; p != nil && p.kind != "INDEX ATTACH" {
			needs = append(needs, p)
		}
	}
	return needs
}

// writeStatements gives the pieces the statements of their entries. It adds a piece for the rows of each materialized
// view that had some.
func (g *graph) writeStatements(ctx context.Context) error {
	populated, err := g.source.texts(ctx, "SELECT oid FROM pg_class WHERE relkind = 'm' AND relispopulated")
	if err != nil {
		return err
	}
	for _, p := range g.pieces {
		if p.entry == nil {
			continue
		}
		identity := g.namings[p.entry.object].identity
		if p.sql, err = g.source.statements(ctx, p.entry, identity); err != nil {
			return err
		}
		if p.kind == "MATERIALIZED VIEW" && slices.Contains(populated, p.entry.object.oid) {
			p.viewToRefresh = identity
			g.addDetail(p, "the rows", phaseRefresh, refreshView(identity))
		}
	}
	return nil
}

// addDetail adds a part to a piece.
func (g *graph) addDetail(whole *piece, what string, in phase, sql string) *piece {
	return g.add(&piece{kind: kindNonObject, label: what + " of " + whole.label, sql: sql, phase: in, whole: whole})
}

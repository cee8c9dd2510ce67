package objectplan

import (
	"context"
	_ "embed"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/sqlscript"
)

// This file completes the pieces of an undo with what pg_dump does not tell. That describes whole objects for an empty
// database, whereas an undo also adds single parts to tables that exist. details.sql finds these facts, and explains each.

//go:embed details.sql
var detailsSQL string

// detailsQuery returns the facts about objects. Their order is that of the statements within a phase: a column is
// filled before it becomes NOT NULL.
var detailsQuery = "SELECT o.*, what, a, b FROM " + givenObjects + ", LATERAL (\n" +
	strings.ReplaceAll(detailsSQL, "{not null}", sqlscript.NotNull) + suspensionDetails +
	"\n) fact (what, holds, a, b) WHERE holds ORDER BY what, 1, 2, 3"

func (r *Recovery) addDetails(ctx context.Context) error {
	if err := session.Exec(ctx, r.source.conn, nullableFunction); err != nil {
		return err
	}
	return r.source.queryObjects(ctx, detailsQuery, slices.Collect(maps.Keys(r.pieceOf)), func(o objectID, row []string) {
		r.applyFact(o, row[0], row[1], row[2])
	})
}

// applyFact takes a row of details.sql, which is a fact about object o. Usually a is a statement, and b a condition under
// which the destination does not need it. These facts differ:
//
//	partition   a has the names of the partition and its table, and b is the table's OID
//	inherited   a also has what they had in common, and b is the same
//	bounds      a has those names and the partition's constraint
//	parent      a is the OID of the partitioned table's index or constraint
//	user        a and b are the catalog and OID of an object that needs this column
func (r *Recovery) applyFact(o objectID, what, a, b string) {
	p := r.pieceOf[o]
	// forSuccessor adds a part that only a successor needs, because pg_dump's statements include it.
	forSuccessor := func(in phase) {
		detail := r.addDetail(p, what, in, a)
		detail.presentSQL = b
		detail.includedInWhole = true
	}
	switch what {
	// The statements of the piece itself.
	case "column":
		p.sql = a
		p.phase = phaseDefine
	case "generated":
		p.sql = a
		p.phase = phaseDefaults
	case "member": // of an operator family
		p.sql = a
		p.kind = kindNonObject
	case "completion": // gives a column its domain, once it has values
		p.finalTypeSQL = a
	case "validate":
		p.validateSQL = a

	// Further pieces.
	case "suspension": // drops a NOT VALID check while the rows return
		r.addDetail(p, "the unchecked rows", phaseDefine, sqlscript.Do(a))
	case "properties":
		r.addDetail(p, "the properties", phaseColumns, a)
	case "fill": // gives newer rows the default of a restored NOT NULL column
		// With SomeRows (--where), a NULL may also be an old value that this undo does not bring back.
		if !r.SomeRows {
			r.addDetail(p, "the default values", phaseColumns, sqlscript.UnderDatabaseSettings(sqlscript.Do(a)))
		}
	case "not null":
		r.addDetail(p, "NOT NULL", phaseColumns, a)
	case "row security", "the value": // the latter of a sequence
		forSuccessor(phaseRest)
	case "the replica identity":
		forSuccessor(phaseKeys)
	case "partition":
		align := r.addDetail(p, "the later columns", phaseKeys, sqlscript.Do(fmt.Sprintf(alignPartition, a)))
		align.kind = kindAlignPartition
		align.partitionParent = r.pieceOf[relationID(b)]
	case "inherited":
		follow := r.addDetail(p, "the inherited defaults and constraints", phaseRest, sqlscript.Do(fmt.Sprintf(followTable, a)))
		follow.kind = kindAlignPartition
		follow.partitionParent = r.pieceOf[relationID(b)]

	// How to recognize a successor.
	case "identity":
		p.kind = kindIdentitySequence
		p.presentSQL = b
	case "equivalent":
		p.presentSQL += " OR " + b

	// Its ties to other objects.
	case "bounds":
		p.partitionBounds = a
	case "partitioned":
		p.spansPartitions = true
	case "parent":
		parent := objectID{o.class, a, wholeObject}
		p.partitionParent = r.pieceOf[parent]
		p.parentDropped = p.partitionParent == nil && r.dropped[parent]
	case "user":
		if user := r.pieceOf[objectID{a, b, wholeObject}]; user != nil && user != p.whole {
			user.needs = append(user.needs, p)
		}
	}
}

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

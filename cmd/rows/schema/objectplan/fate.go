package objectplan

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file decides which pieces an undo creates, by asking the destination what it has.

// fate is what a Schedule does with a piece.
type fate int

const (
	fateNone    fate = iota // it comes with another piece, or is not needed
	fatePresent             // the destination has it, or a successor
	fateOmitted             // it is not selected, or needs something that is not
	fateCreated             // its statements run, unless it is irrecoverable
)

// fates are the decisions for one destination.
type fates struct {
	present map[*piece]bool
	decided map[*piece]fate
}

// askDestination evaluates for each piece the SQL condition under which the destination has it, in one round trip. The
// first results are those of creating the functions that the conditions call.
func askDestination(ctx context.Context, conn *pgconn.PgConn, pieces []*piece) (*fates, error) {
	tested := slices.DeleteFunc(slices.Clone(pieces), func(p *piece) bool { return !p.canBeLookedUp() })
	var tests strings.Builder
	for _, p := range tested {
		tests.WriteString("SELECT " + p.presentSQL + ";\n")
	}
	results, err := conn.Exec(ctx, existsFunction+definitionFunction+tests.String()).ReadAll()
	if err != nil {
		return nil, err
	}
	f := &fates{present: map[*piece]bool{}, decided: map[*piece]fate{}}
	for i, answer := range results[len(results)-len(tested):] {
		f.present[tested[i]] = string(answer.Rows[0][0]) == "t"
	}
	return f, nil
}

func (f *fates) created(p *piece) bool { return f.fate(p) == fateCreated }

func (f *fates) omitted(p *piece) bool { return f.fate(p) == fateOmitted }

// fate returns the fate of a piece, and decides it on first use. It returns fateNone for nil.
func (f *fates) fate(p *piece) fate {
	if _, known := f.decided[p]; !known && p != nil {
		f.decided[p] = fateNone // ends a cycle
		f.decided[p] = f.decide(p)
	}
	return f.decided[p]
}

// decide creates a piece unless one of its cases applies. An irrecoverable piece has fateCreated only to be reported
// as lost.
func (f *fates) decide(p *piece) fate {
	withWhole := f.created(p.whole)
	switch {
	case p.isObsolete():
		return fateNone
	case p.kind == "INDEX ATTACH": // an existing table attaches the indexes of its partitions itself
		joinsNewTable := func(index *piece) bool {
			return f.created(index) && f.created(index.partitionParent) && f.created(index.partitionParent.whole)
		}
		if !slices.ContainsFunc(p.needs, joinsNewTable) {
			return fateNone
		}
	case !p.canBeLookedUp() && !withWhole: // such as the comment of a table that has a successor
		return fateNone
	case p.includedInWhole && withWhole: // such as a column in CREATE TABLE
		return fateNone
	case f.present[p] && (!withWhole || p.isIrrecoverable()): // no existing object can stand for a part of a new one
		return fatePresent
	case !p.selected, f.omitted(p.whole), slices.ContainsFunc(p.needs, f.omitted):
		return fateOmitted
	case p.kind == kindAlignPartition && f.created(p.partitionParent): // it repeats the table's later changes, and a restored table has none
		return fateNone
	case p.phase == phaseKeys && p.partitionParent != nil && !withWhole: // a surviving partition's index is created with its parent
		return fateNone
	}
	return fateCreated
}

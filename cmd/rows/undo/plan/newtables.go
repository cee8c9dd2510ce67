package plan

import (
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file estimates without a clone what --empty-new-tables would delete, so that "everpage changes" can offer that flag.

// Load describes the rows that the transactions inserted into tables that they created.
type Load struct {
	Rows int64 // an estimate; 0 if there are none
	// Redefines says that an undo which deletes them can also revert definitions, including the defaults, policies and
	// triggers of tables that were created again.
	Redefines bool
}

// maxUncounted is the share of a table's rows that an estimate may miss. It spares reading a large table for the sake of
// a few small transactions, such as a last batch.
const maxUncounted = 0.1

// maxSampledPages bounds what is read of a table, since a list of changes must stay quick.
const maxSampledPages = 256

// filledTable is a table that the transactions created and inserted rows into.
type filledTable struct {
	*pgcatalog.Relation
	commits int64 // that inserted, summed over its first and its last file
}

// sumOverFiles adds the numbers for a table's first file, which is named after its OID, and for its last one.
func sumOverFiles(byFile map[pg.Oid]int64, t *pgcatalog.Relation) int64 {
	if t.File.Rel == t.Oid {
		return byFile[t.Oid]
	}
	return byFile[t.Oid] + byFile[t.File.Rel]
}

// Load takes the rows of a table from the nodes' counts. Those lack small transactions, so a table is sampled if such
// transactions may have filled a good part of it.
func (o *Outline) Load(ctx context.Context) (load Load, _ error) {
	// A dropped database and its successor count as one. Any other outline stays as it is.
	o = o.asRefill()
	tables, err := o.filledTables(ctx)
	if err != nil || len(tables) == 0 {
		return load, err
	}
	counts, err := o.notedCounts(ctx)
	if err != nil {
		return load, err
	}
	inserted := map[pg.Oid]int64{} // by file
	countedCommits := map[pg.Oid]int64{}
	for _, c := range counts {
		inserted[c.File.Rel] += c.Inserted - c.Deleted
		if c.Inserted > 0 {
			countedCommits[c.File.Rel]++
		}
	}
	end, err := pageread.Open(ctx, o.Source.Pages, o.Set.Branch, o.Set.Last().End)
	if err != nil {
		return load, err
	}
	for _, t := range tables {
		rows := max(inserted[t.Oid], inserted[t.File.Rel])
		smallCommits := t.commits - sumOverFiles(countedCommits, t.Relation)
		if rows > 0 && float64(smallCommits*massRows) <= maxUncounted*float64(rows) {
			load.Rows += rows
			continue
		}
		sampled, err := estimateRows(ctx, end, t.File, max(rows, t.commits))
		if err != nil {
			return load, err
		}
		load.Rows += sampled
	}
	const emptied = true
	revertible := o.Objects.Revertible(emptied)
	obstacle, err := o.reversionObstacle(ctx, revertible)
	load.Redefines = len(revertible) > 0 && obstacle == nil
	return load, err
}

// estimateRows counts the rows of a small table, and extrapolates those of a larger one from its first pages. An
// update may have emptied those, so it extrapolates to no fewer than least.
func estimateRows(ctx context.Context, at *pageread.Moment, file pg.RelFileLocator, least int64) (int64, error) {
	sampleComplete := errors.New("the sample is complete")
	var rows, pages int64
	err := mvcc.Scan(ctx, at.Past, file, at.LSN, func(block, size pg.BlockNumber, tuples []mvcc.Tuple) error {
		if block == maxSampledPages {
			pages = int64(size)
			return sampleComplete
		}
		for _, tuple := range tuples {
			visible, err := at.Visible(ctx, tuple.Tuple)
			if err != nil {
				return err
			}
			if visible {
				rows++
			}
		}
		return nil
	})
	if errors.Is(err, sampleComplete) {
		return max(rows*pages/maxSampledPages, least), nil
	}
	return rows, err
}

// filledTables returns the tables that the transactions created and inserted rows into, and that still exist.
//
// The tables of migration tools do not count. It reads no rows, but only the history's record of which files each commit
// wrote. The first file of a table is named after its OID, and a rewrite gives it another.
func (o *Outline) filledTables(ctx context.Context) (filled []filledTable, _ error) {
	created := slices.DeleteFunc(slices.Clone(o.Objects.Created), func(t *objects.Object) bool {
		return t.Kind != "table" || t.Internal || migration.IsTable(t.Name)
	})
	if len(created) == 0 {
		return nil, nil
	}
	end := pageapi.Position{Branch: o.Set.Branch, LSN: o.Set.Last().End}
	then, err := o.relationsIn(ctx, o.Objects.DatabaseOID, end.LSN)
	if err != nil {
		return nil, err
	}
	now, err := o.relationsIn(ctx, o.Objects.DatabaseOID, o.Now.LSN)
	if err != nil {
		return nil, err
	}
	commits := map[pg.Oid]int64{} // that inserted, by file
	_, err = o.Source.Pages.Writes(ctx, end, o.Set.First().Start, func(c pageapi.CommitWrites) error {
		for _, f := range c.Files {
			if f.Kinds&pageapi.Inserts != 0 && o.Set.Contains(c.XID) {
				commits[f.File.Rel]++
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, t := range created {
		r := then[t.OID]
		if r == nil || now[t.OID] == nil {
			continue
		}
		if n := sumOverFiles(commits, r); n > 0 {
			filled = append(filled, filledTable{r, n})
		}
	}
	return filled, nil
}

package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file decides whether the undo that "everpage changes" suggests has --revert-definitions. By default, an undo keeps
// the definitions that were replaced. The decision depends on the transactions alone, and starts no clone.

// massRows is the number of updated or deleted rows from which a transaction counts as having destroyed data. Nodes note
// the counts of such transactions, and the bookkeeping of a migration tool stays below it.
const massRows = 100

// RevertsDefinitions reports whether the suggested undo has Options.RevertDefinitions. It has in two cases:
//
//   - The transactions rolled a migration back, whose record would otherwise not match the schema.
//   - They replaced definitions, and that may be their only harm, or they did so in loading a dump.
//
// A migration that destroyed data keeps its definitions, which the application may need by now.
func (o *Outline) RevertsDefinitions(ctx context.Context) (bool, error) {
	needed, err := o.rollbackNeedsReverting(ctx)
	if err != nil || needed {
		return needed, err
	}
	// A dropped database and its successor count as one. Any other outline stays as it is.
	d := o.asRefill().Objects
	switch {
	case len(d.Redefined) == 0:
		return false, nil
	case len(findReloads(d)) > 0:
		return true, nil
	case dropsData(d):
		return false, nil
	}
	counts, err := o.notedCounts(ctx)
	if err != nil {
		return false, err
	}
	var overwritten int64
	for _, c := range counts {
		if c.File.Rel >= pg.FirstNormalOid {
			overwritten += c.Updated + c.Deleted
		}
	}
	return overwritten < massRows, nil
}

// dropsData reports whether a table was dropped, or a column without its relation, which may be a view.
func dropsData(d *objects.Difference) bool {
	destroyed := map[objects.ID]bool{}
	for _, o := range d.Destroyed {
		destroyed[o.ID] = true
	}
	return slices.ContainsFunc(d.Destroyed, func(o *objects.Object) bool {
		return o.Kind == "table" || (o.Kind == "column" && !destroyed[o.Whole])
	})
}

// rollbackNeedsReverting reports whether Options.RevertDefinitions lets more migration records return with their schema.
func (o *Outline) rollbackNeedsReverting(ctx context.Context) (bool, error) {
	d := o.Objects
	if o.dropsDatabase() || len(d.Altered)+len(d.Redefined) == 0 {
		return false, nil
	}
	databases, err := pgcatalog.DatabaseNames(ctx, o.Catalogs(), o.Now.LSN)
	if err != nil || databases[d.DatabaseOID] == "" {
		return false, err
	}
	now, err := objects.Read(ctx, o.Catalogs(), o.Now.LSN, d.DatabaseOID)
	if err != nil {
		return false, err
	}
	rollbacks, err := migration.Selection{Source: o.Source, Set: o.Set, Net: d, Now: now, Until: o.Now.LSN}.FindRollbacks(ctx)
	if err != nil {
		return false, err
	}
	matching := func(s migration.Situation) (records int) {
		for _, r := range migration.Decide(rollbacks, s).Returning {
			if len(r.Lasting) == 0 {
				records++
			}
		}
		return records
	}
	return matching(migration.Situation{Net: d, Now: now, Revert: true}) > matching(migration.Situation{Net: d, Now: now}), nil
}

// notedCounts returns the tuples that the transactions wrote, as far as nodes have counted them: for those with DDL or
// with massRows.
func (o *Outline) notedCounts(ctx context.Context) (counts []pageapi.FileCount, _ error) {
	end := pageapi.Position{Branch: o.Set.Branch, LSN: o.Set.Last().End}
	notes, err := o.Source.Pages.Notable(ctx, end, o.Set.First().Start, massRows)
	if err != nil {
		return nil, err
	}
	for _, t := range notes.Transactions {
		if o.Set.Contains(t.XID) {
			counts = append(counts, t.Files...)
		}
	}
	return counts, nil
}

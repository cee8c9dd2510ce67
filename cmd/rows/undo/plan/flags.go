package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file finds the flags that "everpage changes" adds to the undo that it suggests. By default, an undo keeps the
// rows that were loaded into new tables, and the definitions that were replaced.

// Flags returns the flags without which "everpage undo" would keep a part of the transactions' work. It starts no clone.
func (o *Outline) Flags(ctx context.Context) (flags []string, _ error) {
	// A dropped database and its successor count as one. Any other outline stays as it is.
	o = o.asRefill()
	filled, err := o.fillsNewTables(ctx)
	if err != nil {
		return nil, err
	}
	if filled {
		flags = append(flags, "--empty-new-tables")
	}
	// If new tables are emptied, the defaults, policies and triggers of successors can be reverted too.
	if len(o.Objects.Revertible(filled)) > 0 {
		flags = append(flags, "--revert-definitions")
	}
	return flags, nil
}

// fillsNewTables reports whether the transactions inserted rows into a table that they created, and that still exists.
//
// The tables of migration tools do not count. It reads no rows, but only the history's record of which files each commit
// wrote. The first file of a table is named after its OID, and a rewrite gives it another.
func (o *Outline) fillsNewTables(ctx context.Context) (filled bool, _ error) {
	tables := slices.DeleteFunc(slices.Clone(o.Objects.Created), func(t *objects.Object) bool {
		return t.Kind != "table" || t.Internal || migration.IsTable(t.Name)
	})
	if len(tables) == 0 {
		return false, nil
	}
	end := pageapi.Position{Branch: o.Set.Branch, LSN: o.Set.Last().End}
	then, err := o.relationsIn(ctx, o.Objects.DatabaseOID, end.LSN)
	if err != nil {
		return false, err
	}
	now, err := o.relationsIn(ctx, o.Objects.DatabaseOID, o.Now.LSN)
	if err != nil {
		return false, err
	}
	files := map[pg.Oid]bool{}
	for _, t := range tables {
		if then[t.OID] != nil && now[t.OID] != nil {
			files[t.OID] = true // its first file
			files[then[t.OID].File.Rel] = true
		}
	}
	fills := func(f pageapi.FileWrites) bool { return f.Kinds&pageapi.Inserts != 0 && files[f.File.Rel] }
	_, err = o.Source.Pages.Writes(ctx, end, o.Set.First().Start, func(c pageapi.CommitWrites) error {
		filled = filled || (o.Set.Contains(c.XID) && slices.ContainsFunc(c.Files, fills))
		return nil
	})
	return filled, err
}

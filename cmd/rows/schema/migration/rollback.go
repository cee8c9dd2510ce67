package migration

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file finds rollbacks, by the nodes' lists of the files that each transaction wrote.

// Rollback is a transaction that deleted records and inserted none, together with the DDL of their migrations.
type Rollback struct {
	XID   pg.TransactionID
	Table pg.Oid // of the records

	ddl *objects.Difference

	// onlyDDL means that the DDL certainly belongs to the records, because it is in their transaction, and that this wrote
	// no other rows. Some tools instead delete a record after the DDL has committed. All selected DDL since the last
	// write of a record then counts as the rollback's, which is enough for a note but not to withhold a record.
	onlyDDL bool
}

// FindRollbacks returns those of a set, oldest first. net is the difference of the whole set, and now has today's objects.
//
// It visits the selected commits in order. One that writes no record only adds its DDL to the unrecorded DDL. One that
// writes records accounts for its own DDL, or if it has none, for the unrecorded DDL.
func FindRollbacks(ctx context.Context, source *rowchange.Source, set *rowchange.Set, net *objects.Difference, now objects.Snapshot) ([]Rollback, error) {
	tables := historyTables(now)
	if len(tables) == 0 || len(net.Created)+len(net.Altered) == 0 { // the undo keeps no DDL
		return nil, nil
	}
	files, err := filesOf(ctx, source, set, net.DatabaseOID, tables)
	if err != nil {
		return nil, err
	}
	var rollbacks []Rollback
	var unrecorded []*rowchange.Transaction // those with DDL since the last write of a record
	end := pageapi.Position{Branch: set.Branch, LSN: set.Last().End}
	_, err = source.Pages.Writes(ctx, end, set.First().Start, func(c pageapi.CommitWrites) (err error) {
		t := set.Of(c.XID)
		if t == nil {
			return nil
		}
		hasDDL := slices.Contains(net.DDL, t)
		w := classify(c, files)
		if w.kinds == 0 {
			if hasDDL {
				unrecorded = append(unrecorded, t)
			}
			return nil
		}
		ddl := unrecorded
		unrecorded = nil
		if hasDDL {
			ddl = []*rowchange.Transaction{t}
		}
		if w.kinds&pageapi.Deletes == 0 || w.kinds&pageapi.Inserts != 0 || len(ddl) == 0 {
			return nil
		}
		r := Rollback{XID: c.XID, Table: w.table, onlyDDL: hasDDL && !w.otherRows}
		if r.ddl, err = objects.Compare(ctx, source, &rowchange.Set{Branch: set.Branch, Transactions: ddl}); err != nil {
			return err
		}
		rollbacks = append(rollbacks, r)
		return nil
	})
	return rollbacks, err
}

// filesOf maps the files that some tables had before and after a set to those tables.
func filesOf(ctx context.Context, source *rowchange.Source, set *rowchange.Set, db pg.Oid, tables []pg.Oid) (map[pg.RelFileLocator]pg.Oid, error) {
	files := map[pg.RelFileLocator]pg.Oid{}
	for _, at := range []pg.LSN{set.First().Start, set.Last().End} {
		names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(source.Pages.Past(set.Branch)), at)
		if err != nil {
			return nil, err
		}
		if names.Databases()[db] == "" {
			continue
		}
		relations, err := names.Relations(ctx, db)
		if err != nil {
			return nil, err
		}
		for _, oid := range tables {
			if r := relations[oid]; r != nil {
				files[r.File] = oid
			}
		}
	}
	return files, nil
}

// recordWrites is how a transaction wrote records.
type recordWrites struct {
	table     pg.Oid
	kinds     pageapi.WriteKinds // 0 if it wrote no record
	otherRows bool               // it may also have written the application's rows
}

// classify sums up the writes of a commit. files maps the files of records to their tables.
func classify(c pageapi.CommitWrites, files map[pg.RelFileLocator]pg.Oid) recordWrites {
	w := recordWrites{otherRows: c.Partial}
	for _, f := range c.Files {
		if table := files[f.File]; table != 0 {
			w.table = table
			w.kinds |= f.Kinds
		} else if f.File.Rel >= pg.FirstNormalOid {
			w.otherRows = true
		}
	}
	return w
}

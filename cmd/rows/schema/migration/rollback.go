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

// Rollback is a transaction that deleted records and inserted none, or a lowering of the version, together with the DDL
// of the migrations.
type Rollback struct {
	Table   pg.Oid             // of the records
	Writers []pg.TransactionID // of the records; only a version may have several

	ddl *objects.Difference

	// onlyDDL means that the DDL certainly belongs to the records, because it is in their transaction, and that this wrote
	// no other rows. Some tools instead delete a record after the DDL has committed. All selected DDL since the last
	// write of a record then counts as the rollback's, which is enough for a conflict but not to withhold a record.
	onlyDDL bool
}

// Transactions returns the writers of the records and of the DDL. One that wrote both is listed twice.
func (r Rollback) Transactions() []pg.TransactionID {
	xids := slices.Clone(r.Writers)
	for _, t := range r.ddl.DDL {
		xids = append(xids, t.XID)
	}
	return xids
}

// Selection is the transactions of an undo, with what is known of their database.
type Selection struct {
	Source *rowchange.Source
	Set    *rowchange.Set
	Net    *objects.Difference // of the whole set
	Now    objects.Snapshot    // today's objects
	Until  pg.LSN              // the position of Now
}

// FindRollbacks returns the rollbacks among the transactions. Those of a table are in the order of their commits. It
// starts no clone, because "everpage changes" calls it for the commands that it suggests.
func (s Selection) FindRollbacks(ctx context.Context) ([]Rollback, error) {
	rollbacks, err := s.findDeletions(ctx)
	if err != nil {
		return nil, err
	}
	for _, table := range tablesOf(s.Now, RecordsVersion) {
		writers, err := s.findLowering(ctx, table)
		if err != nil {
			return nil, err
		}
		if len(writers) > 0 {
			rollbacks = append(rollbacks, Rollback{Table: table, Writers: writers, ddl: s.Net})
		}
	}
	return rollbacks, nil
}

// findDeletions finds the rollbacks of the tools that have a record for each migration.
//
// It visits the selected commits in order. One that writes no record only adds its DDL to the unrecorded DDL. One that
// writes records accounts for its own DDL, or if it has none, for the unrecorded DDL.
func (s Selection) findDeletions(ctx context.Context) ([]Rollback, error) {
	source, set, net := s.Source, s.Set, s.Net
	tables := tablesOf(s.Now, RecordsHistory)
	if len(tables) == 0 {
		return nil, nil
	}
	files, err := s.filesOf(ctx, tables)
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
		r := Rollback{Table: w.table, Writers: []pg.TransactionID{c.XID}, onlyDDL: hasDDL && !w.otherRows}
		if r.ddl, err = objects.Compare(ctx, source, &rowchange.Set{Branch: set.Branch, Transactions: ddl}); err != nil {
			return err
		}
		rollbacks = append(rollbacks, r)
		return nil
	})
	return rollbacks, err
}

// filesOf maps the files that some tables had before and after the transactions to those tables.
func (s Selection) filesOf(ctx context.Context, tables []pg.Oid) (map[pg.RelFileLocator]pg.Oid, error) {
	files := map[pg.RelFileLocator]pg.Oid{}
	for _, at := range []pg.LSN{s.Set.First().Start, s.Set.Last().End} {
		relations, err := s.relationsAt(ctx, at)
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

// relationsAt returns the relations of the database, or none if that does not exist at the position.
func (s Selection) relationsAt(ctx context.Context, at pg.LSN) (map[pg.Oid]*pgcatalog.Relation, error) {
	names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(s.Source.Pages.Past(s.Set.Branch)), at)
	if err != nil {
		return nil, err
	}
	if names.Databases()[s.Net.DatabaseOID] == "" {
		return nil, nil
	}
	return names.Relations(ctx, s.Net.DatabaseOID)
}

// recordWrites is how a transaction wrote records.
type recordWrites struct {
	table     pg.Oid
	kinds     pageapi.WriteKinds // 0 if it wrote no record
	otherRows bool               // it may also have written the application's rows
}

// classify sums up the writes of a commit. files maps the files of records to their tables.
func classify(c pageapi.CommitWrites, files map[pg.RelFileLocator]pg.Oid) recordWrites {
	// A Partial commit may have written more files than it lists.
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

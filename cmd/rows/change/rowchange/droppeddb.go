package rowchange

import (
	"context"
	"maps"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file lists the rows that went with a dropped database, for the planner of undo. It is an ordinary comparison in
// which the later catalog is empty, so every table counts as dropped, and only the earlier moment needs a clone.

// DroppedRows is Changes for a DROP DATABASE: each row of the database is a deletion. The database must be intact at
// drop.Start, which therefore lies before the commit record.
func (s *Source) DroppedRows(ctx context.Context, drop *Transaction, db pg.Oid, f Filter, fn func(Change) error) (_ *Report, err error) {
	c, err := s.newComparison(ctx, Span{Branch: drop.Branch, From: drop.Start, To: drop.End}, oneCommitRecord)
	if err != nil {
		return nil, err
	}
	c.fn = fn
	c.Filter = f
	c.transaction = drop
	c.clones = s.newClones(c.before, c.before)
	defer func() { err = session.JoinClose(err, c.clones.Close()) }()
	d, err := openDatabase(ctx, c.before, c.after, db)
	if err != nil {
		return nil, err
	}
	// Every database has its own tables of the information schema.
	d.old.Relations = maps.Clone(d.old.Relations)
	maps.DeleteFunc(d.old.Relations, func(oid pg.Oid, r *pgcatalog.Relation) bool { return oid < pg.FirstNormalOid && pageread.IsTable(r) })
	return &c.report, c.compareDatabase(ctx, d)
}

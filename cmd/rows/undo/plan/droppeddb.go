package plan

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file outlines the undo of a DROP DATABASE. If another database has the name, it is refilled (refill.go). Otherwise
// the database is built again (rebuild.go).

// DroppedDatabase is one that a selected transaction dropped. Its Successor is 0 if it is missing.
type DroppedDatabase struct {
	// Succession has the database's OID and Name, the transaction that dropped it (Drop), the OID of the database that
	// has its name now (Successor), and the selected transactions that wrote in that one (Later).
	objects.Succession
	Rebuilt bool             // an earlier undo has built it again
	refusal string           // why it cannot be restored, if so
	LeftOut []report.LeftOut // the other shared objects that the transactions dropped
}

func (d *DroppedDatabase) isRefused() bool { return d.refusal != "" }

// sharedCatalogs takes the place of a database's OID for catalogs such as pg_database.
const sharedCatalogs pg.Oid = 0

// Rebuilds reports whether the undo is a Rebuild, and not a Plan.
func (o *Outline) Rebuilds() bool {
	return o.dropsDatabase() && (o.DroppedDatabase.Successor == 0 || o.DroppedDatabase.Rebuilt)
}

// findDroppedDatabase sets Outline.DroppedDatabase if the transactions dropped a database.
func (o *Outline) findDroppedDatabase(ctx context.Context) error {
	d := &DroppedDatabase{}
	for _, lost := range o.Objects.Destroyed {
		switch {
		case lost.Kind != "database":
			d.LeftOut = append(d.LeftOut, report.LeftOut{Object: lost.Label, Reason: lost.Irrecoverable})
		case d.OID != 0:
			d.refusal = "the transactions also dropped " + lost.Label + ", so undo each DROP DATABASE separately"
		default:
			d.OID = lost.OID
			d.Name = lost.Name
		}
	}
	if d.OID == 0 {
		return nil
	}
	o.DroppedDatabase = d
	for _, stage := range []func(context.Context) error{o.findDrop, o.findSuccessor, o.findLater, o.checkSuccessor} {
		if err := stage(ctx); err != nil {
			return fmt.Errorf("could not read the history of database %q: %w", d.Name, err)
		}
	}
	return nil
}

// findDrop sets Drop to the transaction after which the database is gone. DROP DATABASE marks the database as invalid
// and removes its files before it commits, so Drop.Start is moved back to the last position at which it was intact.
func (o *Outline) findDrop(ctx context.Context) error {
	d := o.DroppedDatabase
	for _, t := range o.Objects.DDL {
		names, err := pgcatalog.DatabaseNames(ctx, o.Catalogs(), t.End)
		if err != nil {
			return err
		}
		if names[d.OID] != "" {
			continue
		}
		// SearchBack steps back until the condition fails. It returns 0 if the retained history ends before that.
		d.Drop = new(*t)
		d.Drop.Start, _, err = pageread.SearchBack(t.Start, pageread.Exactly, func(at pg.LSN) (bool, error) { return o.beingDropped(ctx, at) })
		if err != nil || d.Drop.Start != 0 {
			return err
		}
		break
	}
	return errors.New("the beginning of its drop is not in the retained history")
}

// beingDropped reports whether pg_database lists the database at a position, but as invalid or without its files.
//
// PostgreSQL marks an invalid database with a connection limit of -2, which is read here as unsigned.
func (o *Outline) beingDropped(ctx context.Context, at pg.LSN) (damaged bool, _ error) {
	const pgDatabase, invalidLimit = 1262, 1<<32 - 2
	names, err := pgcatalog.DatabaseNames(ctx, o.Catalogs(), at)
	if err != nil {
		return false, err
	}
	var oid, limit pg.Oid
	shared := tabledef.Open(ctx, o.Catalogs(), at, sharedCatalogs)
	shared.Each(ctx, pgDatabase, tabledef.Fields{"oid": tabledef.Int(&oid), "datconnlimit": tabledef.Int(&limit)}, func() {
		if oid == o.DroppedDatabase.OID {
			damaged = limit == invalidLimit || names[oid] == ""
		}
	})
	return damaged, shared.Err
}

// namesakeAt returns the database that has the name of the dropped one, or 0.
func (o *Outline) namesakeAt(ctx context.Context, at pg.LSN) (pg.Oid, error) {
	names, err := pgcatalog.DatabaseNames(ctx, o.Catalogs(), at)
	for oid, name := range names {
		if name == o.DroppedDatabase.Name {
			return oid, nil
		}
	}
	return 0, err
}

// findSuccessor sets Successor and Rebuilt. The mark of an undo alone proves nothing: the name must have been free
// before its transaction, and taken after it.
func (o *Outline) findSuccessor(ctx context.Context) (err error) {
	d := o.DroppedDatabase
	if d.Successor, err = o.namesakeAt(ctx, o.Now.LSN); err != nil {
		return err
	}
	for _, m := range o.Undos.All {
		if !m.Covers(d.Drop.XID) {
			continue
		}
		before, err := o.namesakeAt(ctx, m.Start)
		if err != nil {
			return err
		}
		after, err := o.namesakeAt(ctx, m.End)
		if err != nil {
			return err
		}
		switch {
		case before != 0, after == 0: // this undo did not create the database
		case after == d.Successor:
			d.Rebuilt = true
		default:
			d.refusal = fmt.Sprintf("transaction %d has restored it, and that database has been dropped or renamed since", m.XID)
		}
	}
	return nil
}

// findLater sets Later to the selected transactions that wrote in the successor. The others may have changed only
// shared objects, such as by CREATE DATABASE, and must not have committed during the drop.
func (o *Outline) findLater(ctx context.Context) error {
	d := o.DroppedDatabase

	// The database that each transaction wrote, by the end of its commit.
	written := map[pg.LSN]pg.Oid{d.Drop.End: sharedCatalogs}
	end := pageapi.Position{Branch: o.Set.Branch, LSN: o.Set.Last().End}
	_, err := o.Source.Pages.Writes(ctx, end, o.Set.First().Start, func(c pageapi.CommitWrites) error {
		if o.Set.Contains(c.XID) {
			written[c.End] = writtenDatabase(c)
		}
		return nil
	})
	d.Later = &rowchange.Set{Branch: o.Set.Branch}
	for _, t := range o.Set.Transactions {
		db, known := written[t.End]
		outsideDrop := t.End <= d.Drop.Start || t.End >= d.Drop.End
		switch {
		case known && db == sharedCatalogs && outsideDrop:
		case known && db == d.Successor && t.End > d.Drop.End:
			d.Later.Transactions = append(d.Later.Transactions, t)
		default:
			d.refusal = fmt.Sprintf("transaction %d cannot be undone together with its drop, which --xid %d selects alone", t.XID, d.Drop.XID)
		}
	}
	return err
}

// checkSuccessor records a refusal if the successor cannot take the rows, and otherwise compares the objects of both
// databases. The plan treats the two as one, so no OID may stand for a table in both, as it does after a common
// template.
func (o *Outline) checkSuccessor(ctx context.Context) error {
	d := o.DroppedDatabase
	if o.Rebuilds() || d.isRefused() {
		return nil
	}
	old, err := o.CatalogOf(ctx, d.OID, d.Drop.Start)
	if err != nil {
		return err
	}
	now, err := o.CatalogOf(ctx, d.Successor, o.Now.LSN)
	if err != nil {
		return err
	}
	remedy := fmt.Sprintf(" (rename that one, and the undo of transaction %d builds the old one)", d.Drop.XID)
	// System catalogs have the same OIDs in all databases, and a relation whose File.Rel is 0 stores no rows.
	for oid, r := range old.Relations {
		if oid >= pg.FirstNormalOid && now.Relations[oid] != nil && r.File.Rel != 0 {
			d.refusal = "the database that has its name was copied from a template with the same tables" + remedy
		}
	}
	switch {
	case old.Encoding != now.Encoding:
		d.refusal = "the database that has its name has another encoding" + remedy
	case old.Database != now.Database:
		d.refusal = "it was renamed before it was dropped"
	case !d.isRefused():
		o.refillObjects, err = objects.CompareSuccession(ctx, o.Source, d.Succession, o.Now.LSN)
	}
	return err
}

// unloggedRelations lists the unlogged relations of the dropped database, whose contents the history lacks.
func (o *Outline) unloggedRelations(ctx context.Context) (lost []report.LeftOut, _ error) {
	all, err := objects.Read(ctx, o.Catalogs(), o.DroppedDatabase.Drop.Start, o.DroppedDatabase.OID)
	var labels []string
	for _, object := range all {
		if object.Irrecoverable == objects.Unlogged {
			labels = append(labels, object.Label)
		}
	}
	slices.Sort(labels)
	for _, label := range labels {
		lost = append(lost, report.LeftOut{Object: "the last state of " + label, Reason: objects.Unlogged})
	}
	return lost, err
}

// beforeDrop is a position before all selected transactions, at which the dropped database is intact.
func (o *Outline) beforeDrop() pg.LSN { return min(o.Set.First().Start, o.DroppedDatabase.Drop.Start) }

// RefuseDatabase returns the error for a dropped database that the undo does not restore.
func (o *Outline) RefuseDatabase(reason string) error {
	return Refusef("cannot restore database %q: %s; this starts a server that has it: everpage clone create before --lsn %s",
		o.DroppedDatabase.Name, reason, o.beforeDrop())
}

// OpenSource returns a source whose clones accept connections to the dropped database, which is often closed first.
func (o *Outline) OpenSource() *rowchange.Source {
	open := func(ctx context.Context, config *pgconn.Config) error {
		conn, err := pgconn.ConnectConfig(ctx, config)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return session.Exec(ctx, conn, fmt.Sprintf("UPDATE pg_database SET datallowconn = true WHERE oid = '%d'", o.DroppedDatabase.OID))
	}
	source := *o.Source
	source.Clone = func(ctx context.Context, at pageapi.Position, fn func(*pgconn.Config) error) error {
		if at.LSN > o.DroppedDatabase.Drop.Start {
			return o.Source.Clone(ctx, at, fn)
		}
		return o.Source.Clone(ctx, at, func(config *pgconn.Config) error {
			if err := open(ctx, config); err != nil {
				return err
			}
			return fn(config)
		})
	}
	return &source
}

package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file plans a refill: the undo of a DROP DATABASE after which another database has got the name.
//
// The dropped database and its successor count as one database, in which the drop destroyed every object. The plan is
// then that for dropped tables. It knows the database by the successor's OID, and databaseAt translates that for
// earlier positions. DroppedDatabase.Drop is the dropping transaction, with its Start moved back to where the database
// was still intact. DroppedDatabase.Later has the selected transactions that wrote in the successor.

// asRefill returns a copy of the outline in which the two databases are one. Without a successor to refill, it returns
// o.
func (o *Outline) asRefill() *Outline {
	if !o.canRefillSuccessor() {
		return o
	}
	view := *o
	view.Source = o.OpenSource()
	view.Objects = o.refillObjects
	view.Set = &rowchange.Set{Branch: o.Set.Branch, Notes: o.Set.Notes, Transactions: slices.Clone(o.Set.Transactions)}
	view.Set.Transactions[slices.Index(o.Set.Transactions, o.Set.Of(o.DroppedDatabase.Drop.XID))] = o.DroppedDatabase.Drop
	return &view
}

// databaseAt returns the OID that a database had at a position.
func (o *Outline) databaseAt(db pg.Oid, at pg.LSN) pg.Oid {
	if d := o.DroppedDatabase; d != nil && db == d.Successor && at <= d.Drop.Start {
		return d.OID
	}
	return db
}

// LastPrinted returns the last position of which the plan has values.
func (o *Outline) LastPrinted() pg.LSN {
	switch d := o.DroppedDatabase; {
	case d == nil:
		return o.Set.Last().End
	case len(d.Later.Transactions) == 0:
		return d.Drop.Start
	default:
		return d.Later.Last().End
	}
}

// beginRefill turns the plan of a dropped database into that of its successor.
func (p *planner) beginRefill(ctx context.Context) (err error) {
	d := p.Outline.DroppedDatabase
	if !p.Outline.canRefillSuccessor() {
		return p.Outline.RefuseDatabase(d.refusal)
	}
	if p.Properties, err = p.Outline.readProperties(ctx); err != nil {
		return err
	}
	p.Outline = p.Outline.asRefill()
	p.LeftOut = append(p.LeftOut, d.LeftOut...)
	p.note("database %s exists again, and keeps its owner, its locale and its newer rows", d.Name)
	large, err := p.droppedLargeObjects(ctx)
	if err != nil {
		return err
	}
	if len(large) > 0 {
		p.note("of the %d large objects, only those return that a restored row refers to and whose OID is free", len(large))
	}
	return p.useDatabase(d.Successor, d.Name)
}

// droppedLargeObjects returns the large objects of the dropped database, each with the positions at which it is intact.
func (p *Plan) droppedLargeObjects(ctx context.Context) (map[pg.Oid]mvcc.Range, error) {
	at := p.Outline.DroppedDatabase.Drop.Start
	intact := map[pg.Oid]mvcc.Range{}
	var oid pg.Oid
	s := tabledef.Open(ctx, p.Outline.Catalogs(), at, p.Outline.DroppedDatabase.OID)
	s.Each(ctx, pgLargeobjectMetadata, tabledef.Fields{"oid": tabledef.Int(&oid)}, func() { intact[oid] = mvcc.Range{After: at, Until: at} })
	return intact, s.Err
}

// netChanges calls fn for each net change of the transactions. For a dropped database, it first passes on all its rows
// as if they had been deleted from the successor, and then the changes that were made there.
func (o *Outline) netChanges(ctx context.Context, f rowchange.Filter, fn func(rowchange.Change) error) (*rowchange.Report, error) {
	d := o.DroppedDatabase
	if d == nil {
		return o.Source.NetChanges(ctx, o.Set, f, fn)
	}
	lost, err := o.Source.DroppedRows(ctx, d.Drop, d.OID, f, func(c rowchange.Change) error {
		c.Table.DatabaseOID = d.Successor
		c.Table.Top().DatabaseOID = d.Successor
		return fn(c)
	})
	if err != nil {
		return nil, err
	}
	report, err := o.Source.NetChanges(ctx, d.Later, f, fn)
	if err != nil {
		return nil, err
	}
	report.Events = append(report.Events, lost.Events...)
	report.Unreadable = append(report.Unreadable, lost.Unreadable...)
	report.Notes = append(report.Notes, lost.Notes...)
	return report, nil
}

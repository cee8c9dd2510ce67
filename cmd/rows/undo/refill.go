package undo

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// A dropped database and its successor count as one database, in which the drop destroyed every object. The plan is then
// that for dropped tables. It knows the database by the successor's OID, and databaseAt translates that for earlier positions.

// asRefill returns the outline in those terms. Without a successor to refill, it returns o.
func (o *Outline) asRefill() *Outline {
	if o.refill == nil {
		return o
	}
	view := *o
	view.Source = o.openSource()
	view.Objects = o.refill
	view.Set = &rowchange.Set{Branch: o.Set.Branch, Notes: o.Set.Notes, Transactions: slices.Clone(o.Set.Transactions)}
	view.Set.Transactions[slices.Index(o.Set.Transactions, o.Set.Of(o.dropped.Drop.XID))] = o.dropped.Drop
	return &view
}

// databaseAt returns the OID that a database had at a position.
func (o *Outline) databaseAt(db pg.Oid, at pg.LSN) pg.Oid {
	if d := o.dropped; d != nil && db == d.Successor && at <= d.Drop.Start {
		return d.OID
	}
	return db
}

// lastPrinted returns the last position of which the plan has values.
func (o *Outline) lastPrinted() pg.LSN {
	switch d := o.dropped; {
	case d == nil:
		return o.Set.Last().End
	case len(d.Later.Transactions) == 0:
		return d.Drop.Start
	default:
		return d.Later.Last().End
	}
}

// beginRefill turns the plan of a dropped database into that of its successor.
func (p *Plan) beginRefill(ctx context.Context) (err error) {
	d := p.dropped
	if p.refill == nil {
		return p.RefuseDatabase(d.refusal)
	}
	if p.properties, err = p.readProperties(ctx); err != nil {
		return err
	}
	p.Outline = p.asRefill()
	p.leftOut = append(p.leftOut, d.leftOut...)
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

// droppedLargeObjects returns those of the dropped database, each with the positions at which it is intact.
func (p *Plan) droppedLargeObjects(ctx context.Context) (map[pg.Oid]mvcc.Range, error) {
	at := p.dropped.Drop.Start
	intact := map[pg.Oid]mvcc.Range{}
	var oid pg.Oid
	s := tabledef.Open(ctx, p.catalogs(), at, p.dropped.OID)
	s.Each(ctx, pgLargeobjectMetadata, tabledef.Fields{"oid": tabledef.Int(&oid)}, func() { intact[oid] = mvcc.Range{After: at, Until: at} })
	return intact, s.Err
}

// netChanges is rowchange.Source.NetChanges, with the rows of a dropped database.
func (p *Plan) netChanges(ctx context.Context, f rowchange.Filter, fn func(rowchange.Change) error) (*rowchange.Report, error) {
	d := p.dropped
	if d == nil {
		return p.Source.NetChanges(ctx, p.Set, f, fn)
	}
	lost, err := p.Source.DroppedRows(ctx, d.Drop, d.OID, f, func(c rowchange.Change) error {
		c.Table.DatabaseOID = d.Successor
		c.Table.Top().DatabaseOID = d.Successor
		return fn(c)
	})
	if err != nil {
		return nil, err
	}
	report, err := p.Source.NetChanges(ctx, d.Later, f, fn)
	if err != nil {
		return nil, err
	}
	report.Events = append(report.Events, lost.Events...)
	report.Unreadable = append(report.Unreadable, lost.Unreadable...)
	report.Notes = append(report.Notes, lost.Notes...)
	return report, nil
}

// checkSuccessorAccess returns the statements that refuse a successor that has more readers.
func (p *Plan) checkSuccessorAccess() string {
	if len(p.properties.of(propertyPrivate)) == 0 {
		return ""
	}
	return failIf("has_database_privilege('public', current_database(), 'CONNECT')",
		"every role may connect to this database, unlike to the dropped one",
		fmt.Sprintf("Run REVOKE CONNECT ON DATABASE %s FROM PUBLIC, and try again. The undo restores the other grants.", pgx.Identifier{p.database}.Sanitize()))
}

// restoreProperties adds the grants and settings that a successor lacks to the program.
func (p *Program) restoreProperties(db database) error {
	if p.undoneAsAWhole() {
		return nil
	}
	for _, lost := range p.properties.of(propertyGrant, propertySetting) {
		present, err := db.holds(lost.present)
		switch {
		case err != nil:
			return err
		case present:
		case p.selected != nil:
			p.omitted = append(p.omitted, LeftOut{Object: lost.label, Reason: notSelected})
		default:
			p.after += "IF (" + lost.present + ") IS NOT TRUE THEN\n" + lost.statement(p.database) + ";\nEND IF;\n"
			p.restoredProperties = append(p.restoredProperties, lost.label)
		}
	}
	return nil
}

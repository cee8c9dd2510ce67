package undo

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// reference is a foreign key at the time of a selected transaction. The destination may lack it.
type reference struct {
	name          string
	child, parent *rowchange.Table // their Key is its columns
	parentColumns []formerColumn   // by parent.Columns
	batch         *batch           // of the child or its partition tree; may be nil
	dropped       string           // its label, if the transactions dropped it and not its table
	notValid      bool             // it was NOT VALID, so some children may never have had a parent
	at            pg.LSN           // at which it existed
	tenures       *tenures         // of the parent's key; nil if each value has always meant one row
}

// readReferences returns the foreign keys that concern the plan, with the tenures of their keys up to a position.
func (p *Plan) readReferences(ctx context.Context, until pageapi.Position, undos *undomark.Marks) (all []*reference, _ error) {
	var found []*reference
	for _, t := range slices.Compact([]*rowchange.Transaction{p.Set.Last(), p.Set.First()}) {
		list, err := p.referencesBefore(ctx, t)
		if err != nil {
			return nil, err
		}
		found = append(found, list...)
	}
	found = slices.DeleteFunc(found, func(r *reference) bool { return r.batch == nil && r.dropped == "" })
	byPeriod := map[mvcc.Range][]*reference{}
	for _, r := range found {
		for _, period := range p.tenurePeriods(r, until.LSN) {
			own := new(*r)
			all = append(all, own)
			byPeriod[period] = append(byPeriod[period], own)
		}
	}
	for period, list := range byPeriod {
		end := pageapi.Position{Branch: until.Branch, LSN: period.Until}
		tracer := &rowtrace.Tracer{Pages: p.Source.Pages, From: period.After, Until: end, Undos: undos, TrustKeys: p.TrustKeys}
		tracer.DatabaseAt = p.databaseAt
		if err := p.readTenures(ctx, tracer, list); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// tenurePeriods returns those in which the keys of a parent are traced. Across a reload, the pairing of its rows has decided.
func (p *Plan) tenurePeriods(r *reference, until pg.LSN) []mvcc.Range {
	start := p.Set.First().Start
	reload := p.pairedReload(r.parent.OID)
	if reload == nil {
		return []mvcc.Range{{After: start, Until: until}}
	}
	dropped := reload.lost.last
	periods := []mvcc.Range{{After: max(dropped.End, reload.loaded.last.End), Until: until}}
	if r.parent.OID == reload.lost.oid && start < dropped.Start {
		periods = append(periods, mvcc.Range{After: start, Until: dropped.Start})
	}
	return periods
}

// formerOID returns that of the table which had the lost rows.
func (b *batch) formerOID() pg.Oid {
	if r := b.owner.pairedReload(b.table.OID); r != nil {
		return r.lost.oid
	}
	return b.table.OID
}

func (p *Plan) referencesBefore(ctx context.Context, t *rowchange.Transaction) (list []*reference, err error) {
	const pgConstraint = 2606
	relations, err := p.relationsAt(ctx, t.Start)
	if relations == nil { // the database may be newer
		return nil, err
	}
	then, err := p.pastAt(ctx, t.Start, p.databaseOID)
	if err != nil {
		return nil, err
	}
	var name string
	var oid, child, parent, inherited pg.Oid
	var columns, key []int16
	var valid bool
	table := func(oid pg.Oid, numbers []int16) *rowchange.Table {
		found := p.formerTable(then, relations[oid])
		for _, n := range numbers {
			found.Key = append(found.Key, slices.IndexFunc(found.Columns, func(c rowchange.Column) bool { return c.Number == int(n) }))
		}
		return found
	}
	destroyed := map[objects.ID]string{}
	for _, o := range p.Objects.Destroyed {
		destroyed[o.ID] = o.Label
	}
	catalogs := tabledef.Open(ctx, p.catalogs(), t.Start, p.databaseAt(p.databaseOID, t.Start))
	catalogs.Each(ctx, pgConstraint, tabledef.Fields{
		"oid": tabledef.Int(&oid), "conname": tabledef.Name(&name), "conrelid": tabledef.Int(&child), "confrelid": tabledef.Int(&parent),
		"conparentid": tabledef.Int(&inherited), "conkey": tabledef.Numbers(&columns), "confkey": tabledef.Numbers(&key),
		"convalidated": tabledef.Bool(&valid),
	}, func() {
		if relations[parent] == nil || relations[child] == nil || inherited != 0 {
			return
		}
		r := &reference{name: name, notValid: !valid, at: t.Start, parentColumns: then.columns[formatOID(parent)]}
		r.batch = element(p.batches, slices.IndexFunc(p.batches, func(b *batch) bool {
			return within(relations, child, b.table.OID) || within(relations, child, b.formerOID())
		}))
		if destroyed[objects.ID{Class: objects.Relations, OID: child}] == "" {
			r.dropped = destroyed[objects.ID{Class: pgConstraint, OID: oid}]
		}
		r.child = table(child, columns)
		r.parent = table(parent, key)
		list = append(list, r)
	})
	return list, catalogs.Err
}

// within reports whether a relation is a table or one of its partitions.
func within(relations map[pg.Oid]*pgcatalog.Relation, oid, table pg.Oid) bool {
	return oid == table || relations[oid] != nil && within(relations, relations[oid].Parent, table)
}

// formerTable has the names and numbers that a relation's columns had.
func (p *Plan) formerTable(then *past, r *pgcatalog.Relation) *rowchange.Table {
	table := &rowchange.Table{DatabaseOID: p.databaseOID, OID: r.Oid, Schema: r.Schema, Name: r.Name}
	for _, c := range then.columns[formatOID(r.Oid)] {
		table.Columns = append(table.Columns, rowchange.Column{Number: c.number, Name: c.name})
	}
	return table
}

// keyPositions returns the indexes of a table's key among the columns of one in the same partition tree, or -1.
func keyPositions(of, in *rowchange.Table) (list []int) {
	for _, i := range of.Key {
		list = append(list, slices.IndexFunc(in.Columns, func(c rowchange.Column) bool {
			if of.OID == in.OID {
				return c.Number == of.Columns[i].Number
			}
			return c.Name == of.Columns[i].Name || c.OldName == of.Columns[i].Name
		}))
	}
	return list
}

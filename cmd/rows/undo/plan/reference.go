package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/trace/reference"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads the foreign keys that existed at the time of the transactions. They tell which parent an old row
// meant, even if they have been dropped since. A tenure is a period in which a key stood for one row; see tenure.go.
//
// A table is reloaded if the transactions dropped it and filled its successor. Its lost rows may then be paired with the
// loaded ones; see reload.go.

// Reference is a foreign key at the time of a selected transaction. The destination may lack it.
type Reference struct {
	Name          string
	Child, Parent *rowchange.Table   // the Key of each is its columns in the foreign key
	ParentColumns []FormerColumn     // parallel to Parent.Columns
	Batch         *Batch             // of the child or its partition tree; may be nil
	DroppedLabel  string             // its label, if the transactions dropped it and not its table
	NotValid      bool               // it was NOT VALID, so some children may never have had a parent
	At            pg.LSN             // at which it existed
	Tenures       *reference.Tenures // of the parent's key; nil if each value has always meant one row
}

func (r *Reference) wasDropped() bool { return r.DroppedLabel != "" }

// ReadReferences returns the foreign keys that concern the plan, with the tenures of their keys up to a position.
//
// It looks at the catalogs before the first and before the last transaction. A foreign key concerns the plan if its
// child has a batch, or if the transactions dropped it. It is returned once for each of these positions that has it, and
// for each period in which its keys are traced.
func (p *Plan) ReadReferences(ctx context.Context, pasts *Pasts, until pageapi.Position, undos *undomark.Marks) (all []*Reference, _ error) {
	var found []*Reference
	for _, t := range slices.Compact([]*rowchange.Transaction{p.Outline.Set.Last(), p.Outline.Set.First()}) {
		list, err := p.referencesBefore(ctx, pasts, t)
		if err != nil {
			return nil, err
		}
		found = append(found, list...)
	}
	found = slices.DeleteFunc(found, func(r *Reference) bool { return r.Batch == nil && !r.wasDropped() })
	byPeriod := map[mvcc.Range][]*Reference{}
	for _, r := range found {
		for _, period := range p.tenurePeriods(r, until.LSN) {
			own := new(*r)
			all = append(all, own)
			byPeriod[period] = append(byPeriod[period], own)
		}
	}
	for period, list := range byPeriod {
		end := pageapi.Position{Branch: until.Branch, LSN: period.Until}
		tracer := p.newTracer(period.After, end, undos)
		if err := p.readTenures(ctx, tracer, list); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// tenurePeriods returns the periods in which the keys of a parent are traced. Usually that is one, from the first
// transaction on. A paired reload is left out, from the drop to the end of the load: there the pairing has decided which
// rows are the same. But if the load took several transactions, others may have replaced a paired row before it ended. So
// the keys are also traced from the first of them on.
func (p *Plan) tenurePeriods(r *Reference, until pg.LSN) []mvcc.Range {
	start := p.Outline.Set.First().Start
	reload := p.PairedReload(r.Parent.OID)
	if reload == nil {
		return []mvcc.Range{{After: start, Until: until}}
	}
	dropped := reload.dropped
	periods := []mvcc.Range{{After: max(dropped.End, reload.loaded.End), Until: until}}
	if begun := max(dropped.End, reload.firstLoaded.End); begun < periods[0].After {
		periods = append(periods, mvcc.Range{After: begun, Until: until})
	}
	if r.Parent.OID == reload.lostOID && start < dropped.Start {
		periods = append(periods, mvcc.Range{After: start, Until: dropped.Start})
	}
	return periods
}

// FormerOID returns the OID of the table that had a batch's old rows. After a paired reload, that is the dropped table.
func (p *Plan) FormerOID(b *Batch) pg.Oid {
	if r := p.PairedReload(b.Table.OID); r != nil {
		return r.lostOID
	}
	return b.Table.OID
}

// referencesBefore reads all foreign keys from the pages of pg_constraint, as they were just before a commit. It skips
// other constraints, which have no parent table, and the copies for partitions. The references have no tenures yet.
func (p *Plan) referencesBefore(ctx context.Context, pasts *Pasts, t *rowchange.Transaction) (list []*Reference, err error) {
	const pgConstraint = 2606
	relations, err := p.RelationsAt(ctx, t.Start)
	if relations == nil { // the database may be newer
		return nil, err
	}
	then, err := pasts.At(ctx, t.Start, p.DatabaseOID)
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
	for _, o := range p.Outline.Objects.Destroyed {
		destroyed[o.ID] = o.Label
	}

	// Each decodes a row into the variables above, and then calls the function.
	catalogs := tabledef.Open(ctx, p.Outline.Catalogs(), t.Start, p.Outline.databaseAt(p.DatabaseOID, t.Start))
	catalogs.Each(ctx, pgConstraint, tabledef.Fields{
		"oid": tabledef.Int(&oid), "conname": tabledef.Name(&name), "conrelid": tabledef.Int(&child), "confrelid": tabledef.Int(&parent),
		"conparentid": tabledef.Int(&inherited), "conkey": tabledef.Numbers(&columns), "confkey": tabledef.Numbers(&key),
		"convalidated": tabledef.Bool(&valid),
	}, func() {
		if relations[parent] == nil || relations[child] == nil || inherited != 0 {
			return
		}
		r := &Reference{Name: name, NotValid: !valid, At: t.Start, ParentColumns: then.Columns[formatOID(parent)]}
		r.Batch = elementOrZero(p.Batches, slices.IndexFunc(p.Batches, func(b *Batch) bool {
			return within(relations, child, b.Table.OID) || within(relations, child, p.FormerOID(b))
		}))
		if destroyed[objects.ID{Class: objects.Relations, OID: child}] == "" {
			r.DroppedLabel = destroyed[objects.ID{Class: pgConstraint, OID: oid}]
		}
		r.Child = table(child, columns)
		r.Parent = table(parent, key)
		list = append(list, r)
	})
	return list, catalogs.Err
}

// within reports whether a relation is a table or one of its partitions.
func within(relations map[pg.Oid]*pgcatalog.Relation, oid, table pg.Oid) bool {
	return oid == table || relations[oid] != nil && within(relations, relations[oid].Parent, table)
}

// formerTable has the names and numbers that a relation's columns had.
func (p *Plan) formerTable(then *Past, r *pgcatalog.Relation) *rowchange.Table {
	table := &rowchange.Table{DatabaseOID: p.DatabaseOID, OID: r.Oid, Schema: r.Schema, Name: r.Name}
	for _, c := range then.Columns[formatOID(r.Oid)] {
		table.Columns = append(table.Columns, rowchange.Column{Number: c.Number, Name: c.Name})
	}
	return table
}

// KeyPositions returns, for each column in the Key of table of, its index among the columns of table in, or -1. Columns
// correspond by number within one table, and otherwise by name, as between a partition and its root.
func KeyPositions(of, in *rowchange.Table) (list []int) {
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

package plan

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/trace/conversion"
	"everpage/wal/pg"
)

// This file asks package conversion how the rows of each batch fit the definition that their table has at Outline.Now.
// That may read all rows which lived through a migration, so it asks only about the columns that the undo depends on.
//
// A doubt says that a migration did more to a column than a cast, or may have. For example, after ALTER price TYPE int
// USING price * 100, an old price must not return as it was. Package apply makes conflicts of the rows with such values.

// Conversion is what the history tells about the DDL that the rows of a batch have missed.
type Conversion struct {
	Doubts      map[int][]conversion.Doubt // about the old values, by column of Batch.Table
	Unconfirmed map[int][]conversion.Doubt // those that only call for a warning; it has no empty lists

	Today     pg.Oid              // the table or its successor; 0 if no DDL has touched its columns
	Added     map[int]AddedColumn // by attnum in that table; set if rows return
	Filenodes map[pg.Oid]pg.Oid   // of the table and its partitions, by their OIDs; they reveal a rewrite after Now
}

// AddedColumn is what a returning row gets in a column that is newer than the row.
type AddedColumn struct {
	Initial conversion.Initial // what the existing rows got when the column was added
	Doubts  []conversion.Doubt
}

// Origin tells where one of today's columns comes from. Both members are indexes of Batch.Table.Columns, or
// conversion.NoMatch. A column has both if the transactions dropped a column, and added another of its name.
type Origin struct {
	Existing int // a column that the transactions found
	Added    int // a column that they added
}

// Origins returns the origin of each column of the batch's table as it is today, or of its successor if sameTable is
// false. conversion.Match finds a column by its number, or else by the name of one that has vanished. It is applied
// separately to the columns that the transactions found and to those that they added.
func (b *Batch) Origins(today []conversion.Column, sameTable bool) []Origin {
	today = slices.Clone(today)
	existing := make([]conversion.Column, len(b.Table.Columns)) // the zero column matches nothing
	added := make([]conversion.Column, len(b.Table.Columns))
	for i, c := range b.Table.Columns {
		column := conversion.Column{Number: c.Number, Names: []string{c.Name, c.OldName}}
		if !c.Added {
			existing[i] = column
			continue
		}
		added[i] = column
		for j := range today {
			if sameTable && today[j].Number == c.Number { // it stays a successor even if it has been renamed since
				today[j].Names = append([]string{c.Name}, today[j].Names...)
			}
		}
	}
	fromExisting := conversion.Match(existing, today, sameTable)
	fromAdded := conversion.Match(added, today, sameTable)
	origins := make([]Origin, len(today))
	for i := range origins {
		origins[i] = Origin{fromExisting[i], fromAdded[i]}
	}
	return origins
}

// checkConversions sets Batch.Conversion for the tables that the undo may write.
func (p *planner) checkConversions(ctx context.Context) (err error) {
	o := p.Outline
	reader := conversion.NewReader(conversion.History{
		Pages: o.Source.Pages, Clone: o.Source.Clone, From: o.Set.First().Start, Newest: o.Set.Last().Start, Until: o.Now,
		Selected: o.Set.Contains, Undos: o.Undos.Without(o.Set.Contains), DatabaseAt: o.databaseAt,
	})
	defer func() { err = session.JoinClose(err, reader.Close()) }()
	now, err := o.CatalogOf(ctx, p.DatabaseOID, o.Now.LSN)
	if err != nil {
		return err
	}
	for _, b := range p.Batches {
		if b.SelectedRows == 0 && !p.Options.Related {
			continue
		}
		if err := p.checkNames(ctx, reader, b); err != nil {
			return err
		}
		if err := p.checkConversion(ctx, reader, b); err != nil {
			return fmt.Errorf("could not check the migrations of table %s: %w", rowout.Escape(b.Table.String()), err)
		}
		b.Conversion.Filenodes = map[pg.Oid]pg.Oid{}
		for oid, r := range now.Relations {
			if now.Root(r).Oid == cmp.Or(b.Conversion.Today, b.Table.OID) {
				b.Conversion.Filenodes[oid] = r.File.Rel
			}
		}
	}
	for _, note := range reader.Notes {
		p.note("%s", note)
	}
	return nil
}

// checkNames refuses to fill a successor whose columns have exchanged their names.
func (p *planner) checkNames(ctx context.Context, reader *conversion.Reader, b *Batch) error {
	// FormerOID is that of the table which had the old rows. Open returns nil if no DDL has touched its columns.
	lost, err := reader.Open(ctx, conversion.TableID{Database: b.Table.DatabaseOID, OID: p.FormerOID(b), Schema: b.Table.Schema, Name: b.Table.Name})
	if err != nil || lost == nil {
		return err
	}
	if doubt := lost.NameDoubt(); doubt != nil {
		return p.Refuse(b, "table %s was dropped, and %s", b.Table, doubt.Reason)
	}
	return nil
}

// checkConversion sets the Conversion of a batch, unless no DDL has touched its columns. It first reads the doubts about
// the batch's columns, and then, if rows return, the initial values of today's. i is an index of the former, and j of
// the latter.
func (p *planner) checkConversion(ctx context.Context, reader *conversion.Reader, b *Batch) error {
	table, err := reader.Open(ctx, conversion.TableID{Database: b.Table.DatabaseOID, OID: b.Table.OID, Schema: b.Table.Schema, Name: b.Table.Name})
	if err != nil || table == nil {
		return err
	}
	b.Conversion = Conversion{
		Doubts:      map[int][]conversion.Doubt{},
		Unconfirmed: map[int][]conversion.Doubt{},
		Today:       table.TodayOID(),
		Added:       map[int]AddedColumn{},
	}
	today := table.Today()
	sameTable := !table.OriginalDropped()
	origins := b.Origins(today, sameTable)
	for i, c := range b.Table.Columns {
		j := slices.IndexFunc(origins, func(o Origin) bool { return o.Existing == i || o.Added == i })
		existsToday := j >= 0
		obsolete := !existsToday && !c.Dropped && !table.OriginalDropped() // another transaction dropped it, so it is not restored
		if obsolete || !p.dependsOn(b, i) {
			continue
		}
		doubts, unconfirmed, err := table.Doubts(ctx, c.Number, elementOrZero(today, j).Number)
		if err != nil {
			return err
		}
		b.Conversion.Doubts[i] = doubts
		if len(unconfirmed) > 0 {
			b.Conversion.Unconfirmed[i] = unconfirmed
		}
	}
	for j, c := range today {
		// A column counts as existing also if another transaction added it between the selected ones. Only a successor is
		// sure to need no initial value.
		i := origins[j].Existing
		isSuccessor := i != conversion.NoMatch && (table.OriginalDropped() || b.Table.Columns[i].Number != c.Number)
		if isSuccessor || !b.Has(Insert) {
			continue
		}
		initial, doubts, err := table.Initial(ctx, c.Number)
		if err != nil {
			return err
		}
		b.Conversion.Added[c.Number] = AddedColumn{initial, doubts}
	}
	return nil
}

// dependsOn reports whether the undo writes the values of a column, or finds or selects rows by them. With
// Options.TrustKeys, the user vouches for the key.
func (p *planner) dependsOn(b *Batch, column int) bool {
	if p.Options.TrustKeys && slices.Contains(b.Table.Key, column) {
		return false
	}
	return b.Has(Insert) || b.Updated[column] || len(b.Table.Key) == 0 || p.Options.Where != ""
}

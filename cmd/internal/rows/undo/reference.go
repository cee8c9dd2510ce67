package undo

import (
	"bufio"
	"context"
	"fmt"
	"hash/maphash"
	"io"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowtrace"
	"everpage/cmd/internal/rows/tabledef"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// reference is a foreign key of a batch's table at the time of the transactions. The destination may lack it.
type reference struct {
	name         string
	parent       pg.Oid
	columns, key []int16  // the numbers of the child's and the parent's columns
	displaced    []string // keys that other transactions have given to other rows, as SQL rows of texts
}

// readReferences gives the batches the foreign keys that they had before a transaction.
func (p *Plan) readReferences(ctx context.Context, t *rowchange.Transaction) error {
	const pgConstraint = 2606
	var r reference
	var child, inherited pg.Oid
	var restored []*reference // those whose columns get old values
	columns := map[*batch][]int{}
	catalogs := tabledef.Open(ctx, p.catalogs(), t.Start, p.databaseOID)
	catalogs.Each(ctx, pgConstraint, tabledef.Fields{
		"conname": tabledef.Name(&r.name), "conrelid": tabledef.Int(&child), "confrelid": tabledef.Int(&r.parent),
		"conparentid": tabledef.Int(&inherited), "conkey": tabledef.Numbers(&r.columns), "confkey": tabledef.Numbers(&r.key),
	}, func() {
		for _, b := range p.batches {
			if b.table.OID != child || r.parent == 0 || inherited != 0 {
				continue
			}
			own, positions := new(r), b.positions(r.columns)
			if b.references = append(b.references, own); b.has(insertRow) || slices.ContainsFunc(positions, func(i int) bool { return element(b.updated, i) }) {
				restored, columns[b] = append(restored, own), append(columns[b], positions...)
			}
		}
	})
	if catalogs.Err != nil || len(restored) == 0 {
		return catalogs.Err
	}
	wanted, err := oldValues(columns)
	if err != nil {
		return err
	}
	return p.findDisplaced(ctx, t, restored, wanted)
}

// positions returns the indexes of some columns in b.table, or -1.
func (b *batch) positions(numbers []int16) (list []int) {
	for _, n := range numbers {
		list = append(list, slices.IndexFunc(b.table.Columns, func(c rowchange.Column) bool { return c.Number == int(n) }))
	}
	return list
}

// oldValues returns a test for the old values in some columns of batches. It has false positives.
func oldValues(columns map[*batch][]int) (_ func([]byte) bool, err error) {
	seen := make([]bool, 1<<22)
	slot := func(text []byte) *bool { return &seen[maphash.Bytes(imageSeed, text)%uint64(len(seen))] }
	var fields [][]byte
	for b, positions := range columns {
		in := b.records()
		for range b.rows {
			if fields, err = readRecord(in, fields[:0]); err != nil {
				return nil, err
			}
			for _, i := range positions { // an unchanged column has only a new value
				*slot(element(fields[valuesField:], 2*i)), *slot(element(fields[valuesField:], 2*i+1)) = true, true
			}
		}
	}
	return func(text []byte) bool { return *slot(text) }, nil
}

func (b *batch) records() *bufio.Reader {
	return bufio.NewReaderSize(io.NewSectionReader(b.owner.file, b.start, b.end-b.start), 1<<16)
}

// findDisplaced sets the displaced keys of references. If there are any, a clone prints them.
func (p *Plan) findDisplaced(ctx context.Context, t *rowchange.Transaction, references []*reference, wanted func([]byte) bool) error {
	relations, err := p.relationsAt(ctx, t.Start)
	if err != nil {
		return err
	}
	then, err := p.pastAt(ctx, t.Start, p.databaseOID)
	if err != nil {
		return err
	}
	tracer := &rowtrace.Tracer{Pages: p.Source.Pages, From: t.Start, Until: p.Now, Undos: p.history.tracer.Undos}
	search := rowtrace.KeySearch{Oldest: p.Set.First().XID, Wanted: wanted, Exempt: func(xid pg.TransactionID) bool {
		return p.Set.Contains(xid) || slices.ContainsFunc(p.history.priors, func(u *priorUndo) bool { return u.XID == xid })
	}}
	byKey, queries := map[string][]*reference{}, map[string][]*reference{}
	for _, r := range references {
		byKey[fmt.Sprint(r.parent, r.key)] = append(byKey[fmt.Sprint(r.parent, r.key)], r)
	}
	for _, group := range byKey {
		parent := group[0].parent
		for _, leaf := range relations {
			ancestor := leaf
			for ancestor != nil && ancestor.Oid != parent {
				ancestor = relations[ancestor.Parent]
			}
			if ancestor == nil || leaf.Kind != 'r' || leaf.Persistence != 'p' || leaf.Method != heapMethod {
				continue
			}
			table := &rowchange.Table{DatabaseOID: p.databaseOID, OID: leaf.Oid, Schema: leaf.Schema, Name: leaf.Name}
			for _, c := range then.columns[formatOID(leaf.Oid)] {
				table.Columns = append(table.Columns, rowchange.Column{Number: c.number, Name: c.name})
			}
			var texts, places []string
			for _, number := range group[0].key {
				columns := then.columns[formatOID(parent)]
				name := columns[slices.IndexFunc(columns, func(c formerColumn) bool { return c.number == int(number) })].name
				table.Key = append(table.Key, slices.IndexFunc(table.Columns, func(c rowchange.Column) bool { return c.Name == name }))
				texts = append(texts, pgx.Identifier{name}.Sanitize()+"::text")
			}
			tids, err := tracer.Displaced(ctx, table, search)
			if err != nil {
				return fmt.Errorf("could not read the later changes of table %q: %w", table, err)
			}
			for _, tid := range tids {
				places = append(places, fmt.Sprintf(`"(%d,%d)"`, tid.Block, tid.Item))
			}
			if len(tids) > 0 {
				queries[fmt.Sprintf("SELECT %s FROM ONLY %s WHERE ctid = ANY ('{%s}'::tid[])", commas(texts...), table.Quoted(), commas(places...))] = group
			}
		}
	}
	if len(queries) == 0 {
		return nil
	}
	return p.before(ctx, t, func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) error {
		for query, group := range queries {
			results, err := conn.Exec(ctx, "SET timezone = 'UTC'; "+query).ReadAll()
			if err != nil {
				return err
			}
			for _, row := range results[1].Rows {
				var key []string
				for _, text := range row {
					key = append(key, session.Literal(string(text)))
				}
				for _, r := range group {
					r.displaced = append(r.displaced, "("+commas(key...)+")")
				}
			}
		}
		return nil
	})
}

// formerSide is one end of a reference, with its keys as text. It is the zero side if the table lacks a column.
func (s *step) formerSide(numbers []int16) side {
	d := side{root: s.now.oid, from: s.now.from}
	for _, i := range s.positions(numbers) {
		found := s.columns(func(c column) bool { return i >= 0 && c.old == i })
		if len(found) == 0 {
			return side{}
		}
		d.keys, d.columns = append(d.keys, found[0].quoted()+`::pg_catalog.text COLLATE "C"`), append(d.columns, found[0].number)
	}
	return d
}

// addReferences gives the steps the references that have displaced keys, or that no present foreign key stands for.
func (all steps) addReferences() {
	for _, s := range all {
		for _, r := range s.references {
			k := &constraint{name: r.name + " of table " + s.now.name, foreign: true, former: r, child: s.formerSide(r.columns),
				operators: slices.Repeat([]string{"="}, len(r.key)), collations: make([]string, len(r.key))}
			if k.child.root == "" {
				continue
			}
			to := element(all, slices.IndexFunc(all, func(o *step) bool { return o.table.OID == r.parent }))
			if to != nil && !slices.ContainsFunc(s.foreignKeys, func(o *constraint) bool {
				return o.child.root == s.now.oid && o.parent.root == to.now.oid && slices.Equal(o.child.columns, k.child.columns)
			}) {
				k.parent = to.formerSide(r.key)
			}
			if k.parent.root != "" || len(r.displaced) > 0 {
				s.foreignKeys = append(s.foreignKeys, k)
			}
			if k.parent.root != "" && to != s {
				to.foreignKeys = append(to.foreignKeys, k)
			}
		}
	}
}

// rejectDisplaced makes conflicts of the rows that would refer to displaced keys.
func (s *step) rejectDisplaced() (sql string) {
	for _, k := range s.foreignKeys {
		if k.former != nil && len(k.former.displaced) > 0 && s.addsKeys(k.child) {
			sql += s.reject(reasonAdopted+k.name, fmt.Sprintf("%s%s c WHERE (%s) IN (VALUES %s)",
				selectUnblamed, s.repointed(k.child), k.child.keyNames("c"), commas(k.former.displaced...)))
		}
	}
	return sql
}

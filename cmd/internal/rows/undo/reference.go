package undo

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"hash/maphash"
	"io"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/rows/objects"
	"everpage/cmd/internal/rows/pageread"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowtrace"
	"everpage/cmd/internal/rows/spoolfile"
	"everpage/cmd/internal/rows/tabledef"
	"everpage/cmd/internal/rows/undomark"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// reference is a foreign key at the time of a selected transaction. The destination may lack it.
type reference struct {
	name          string
	child, parent *rowchange.Table // their Key is its columns
	batch         *batch           // of the child or its partition tree; may be nil
	dropped       string           // its label, if the transactions dropped it and not its table
	notValid      bool             // it was NOT VALID, so some children may never have had a parent
	displaced     [][]string       // the keys of the parents that other transactions have replaced, as literals
}

// readReferences returns the foreign keys that concern the plan, with the keys that are displaced at a position.
func (p *Plan) readReferences(ctx context.Context, until pageapi.Position, undos *undomark.Marks) (all []*reference, err error) {
	const maxSearches = 32 // each may start a clone
	search := &rowtrace.KeySearch{Set: p.Set, Exempt: p.history.exempt, Before: slices.Compact([]*rowchange.Transaction{p.Set.Last(), p.Set.First()})}
	for i := 0; i < len(search.Before); i++ {
		if len(search.Before) > maxSearches {
			return nil, fmt.Errorf("cannot undo %s together: too many referenced rows were replaced between them; undo shorter spans, the newest first", p.subject())
		}
		t := search.Before[i]
		list, err := p.referencesBefore(ctx, t)
		if err == nil {
			err = p.findDisplaced(ctx, t, list, &rowtrace.Tracer{Pages: p.Source.Pages, From: t.Start, Until: until, Undos: undos.Reinserting}, search)
		}
		if all = append(all, list...); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func (p *Plan) referencesBefore(ctx context.Context, t *rowchange.Transaction) (list []*reference, err error) {
	const pgConstraint = 2606
	relations, err := p.relationsAt(ctx, t.Start)
	if relations == nil { // the database may be newer
		return nil, err
	}
	var name string
	var oid, child, parent, inherited pg.Oid
	var columns, key []int16
	var valid bool
	table := func(oid pg.Oid, numbers []int16) *rowchange.Table {
		found, failure := p.formerTable(ctx, t, relations[oid])
		err = cmp.Or(err, failure)
		for _, n := range numbers {
			found.Key = append(found.Key, slices.IndexFunc(found.Columns, func(c rowchange.Column) bool { return c.Number == int(n) }))
		}
		return found
	}
	destroyed := map[objects.ID]string{}
	for _, o := range p.Objects.Destroyed {
		destroyed[o.ID] = o.Label
	}
	catalogs := tabledef.Open(ctx, p.catalogs(), t.Start, p.databaseOID)
	catalogs.Each(ctx, pgConstraint, tabledef.Fields{
		"oid": tabledef.Int(&oid), "conname": tabledef.Name(&name), "conrelid": tabledef.Int(&child), "confrelid": tabledef.Int(&parent),
		"conparentid": tabledef.Int(&inherited), "conkey": tabledef.Numbers(&columns), "confkey": tabledef.Numbers(&key),
		"convalidated": tabledef.Bool(&valid),
	}, func() {
		if relations[parent] == nil || relations[child] == nil || inherited != 0 {
			return
		}
		r := &reference{name: name, notValid: !valid, batch: element(p.batches, slices.IndexFunc(p.batches, func(b *batch) bool { return within(relations, child, b.table.OID) }))}
		if destroyed[objects.ID{Class: objects.Relations, OID: child}] == "" {
			r.dropped = destroyed[objects.ID{Class: pgConstraint, OID: oid}]
		}
		if r.batch != nil || r.dropped != "" {
			r.child, r.parent, list = table(child, columns), table(parent, key), append(list, r)
		}
	})
	return list, cmp.Or(err, catalogs.Err)
}

// within reports whether a relation is a table or one of its partitions.
func within(relations map[pg.Oid]*pgcatalog.Relation, oid, table pg.Oid) bool {
	return oid == table || relations[oid] != nil && within(relations, relations[oid].Parent, table)
}

// formerTable has the names and numbers of a relation's columns before a transaction.
func (p *Plan) formerTable(ctx context.Context, t *rowchange.Transaction, r *pgcatalog.Relation) (*rowchange.Table, error) {
	table := &rowchange.Table{DatabaseOID: p.databaseOID, OID: r.Oid, Schema: r.Schema, Name: r.Name}
	then, err := p.pastAt(ctx, t.Start, p.databaseOID)
	if err == nil {
		for _, c := range then.columns[formatOID(r.Oid)] {
			table.Columns = append(table.Columns, rowchange.Column{Number: c.number, Name: c.name})
		}
	}
	return table, err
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

// oldValues returns a test for the old values in some columns of batches. It has false positives.
func oldValues(columns map[*batch][]int) (_ func([]byte) bool, err error) {
	seen := make([]bool, 1<<22)
	slot := func(text []byte) *bool { return &seen[maphash.Bytes(imageSeed, text)%uint64(len(seen))] }
	var fields [][]byte
	for b, positions := range columns {
		in := b.records()
		for range b.rows {
			if fields, err = spoolfile.ReadRecord(in, fields[:0]); err != nil {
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
func (p *Plan) findDisplaced(ctx context.Context, t *rowchange.Transaction, references []*reference, tracer *rowtrace.Tracer, search *rowtrace.KeySearch) error {
	byKey, queries, columns := map[string][]*reference{}, map[string][]*reference{}, map[*batch][]int{}
	for _, r := range references {
		if b := r.batch; r.dropped == "" {
			positions := keyPositions(r.child, b.table)
			if !b.has(insertRow) && len(b.replaced) == 0 && !slices.ContainsFunc(positions, func(i int) bool { return element(b.updated, i) }) {
				continue
			}
			columns[b] = append(columns[b], positions...)
		}
		key := fmt.Sprint(r.parent.OID, r.parent.Key)
		byKey[key] = append(byKey[key], r)
	}
	if len(byKey) == 0 {
		return nil
	}
	wanted, err := oldValues(columns)
	if err != nil {
		return err
	}
	relations, err := p.relationsAt(ctx, t.Start)
	if err != nil {
		return err
	}
	final := sync.OnceValues(func() (map[pg.Oid]*pgcatalog.Relation, error) { return p.relationsAt(ctx, tracer.Until.LSN) })
	rebound := sync.OnceValues(func() (map[pg.Oid]bool, error) {
		return tabledef.ChangedBounds(ctx, p.catalogs(), p.databaseOID, t.Start, tracer.Until.LSN)
	})
	for _, group := range byKey {
		if search.Wanted = wanted; slices.ContainsFunc(group, func(r *reference) bool { return r.dropped != "" }) {
			search.Wanted = func([]byte) bool { return true }
		}
		for _, leaf := range relations {
			if leaf.Kind != 'r' || leaf.Persistence != 'p' || leaf.Method != heapMethod || !within(relations, leaf.Oid, group[0].parent.OID) {
				continue
			}
			table, err := p.formerTable(ctx, t, leaf)
			if err != nil {
				return err
			}
			var texts, places []string
			table.Key = keyPositions(group[0].parent, table)
			for _, i := range table.Key {
				texts = append(texts, pgx.Identifier{table.Columns[i].Name}.Sanitize()+"::text")
			}
			var others []*rowchange.Table
			if parent := group[0].parent; leaf.Oid != parent.OID {
				now, err := final()
				latest, failure := p.pastAt(ctx, tracer.Until.LSN, p.databaseOID)
				moved, unread := rebound()
				if err = cmp.Or(err, failure, unread); err != nil {
					return err
				}
				others = otherPartitions(table, parent, relations, now, moved, latest.columns[formatOID(parent.OID)])
			}
			tids, err := tracer.Displaced(ctx, table, others, search)
			if err != nil {
				return fmt.Errorf("could not read the later changes of table %q: %w", table, err)
			}
			for _, tid := range tids {
				places = append(places, fmt.Sprintf(`"(%d,%d)"`, tid.Block, tid.Item))
			}
			if len(tids) > 0 {
				query := fmt.Sprintf("SELECT %s FROM ONLY %s WHERE ctid = ANY ('{%s}'::tid[])", commas(texts...), table.Quoted(), commas(places...))
				queries[query] = append(queries[query], group...)
			}
		}
	}
	if len(queries) == 0 {
		return nil
	}
	return p.onCloneAt(ctx, t.Start, func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) error {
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
					r.displaced = append(r.displaced, key)
				}
			}
		}
		return nil
	})
}

// otherPartitions returns those to which the keys of a leaf may have passed: those that are new or have other bounds,
// or all if it has left its parent or has other bounds itself. columns are those that the root has now.
func otherPartitions(leaf, root *rowchange.Table, then, now map[pg.Oid]*pgcatalog.Relation, rebound map[pg.Oid]bool, columns []formerColumn) (list []*rowchange.Table) {
	var renamed []rowchange.Column
	for _, c := range leaf.Columns {
		number := element(root.Columns, slices.IndexFunc(root.Columns, func(o rowchange.Column) bool { return o.Name == c.Name })).Number
		name := element(columns, slices.IndexFunc(columns, func(o formerColumn) bool { return o.number == number })).name
		renamed = append(renamed, rowchange.Column{Name: cmp.Or(name, c.Name)})
	}
	tree := pageread.Catalog{Relations: now}
	left := now[leaf.OID] == nil || tree.Under(leaf.OID, rebound) || now[leaf.OID].Parent != then[leaf.OID].Parent
	for oid, r := range now {
		if r.Kind == 'r' && pageread.WhyUnreadable(r) == "" && within(now, oid, root.OID) && (left || tree.Under(oid, rebound) || !within(then, oid, root.OID)) {
			list = append(list, &rowchange.Table{DatabaseOID: leaf.DatabaseOID, OID: oid, Columns: renamed, Key: leaf.Key})
		}
	}
	return list
}

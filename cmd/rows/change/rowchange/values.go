package rowchange

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi/datadir"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file prints the versions that the transactions of a span wrote. A clone for each commit would be too slow, so the
// stored values are sent to as few clones as possible: any will do that has their types in the right form.

// valueReader has clones interpret tuples of any time in a window, in batches. Its scope supplies the ends of the
// window (Before and After) and the definitions of the tables.
type valueReader struct {
	*scope
	clones   *clones
	printers map[pg.LSN]*stored.Printer             // by the positions of their clones
	shapes   map[pg.LSN]func(pg.Oid) tabledef.Shape // by position: the enum labels and composite attributes of each type

	pending   []*tupleValues
	bytes     int    // of pending, once it is detoasted
	condition string // if set, pending is tested and not printed
}

// tupleValues is a tuple on its way through a valueReader.
type tupleValues struct {
	definition *timeline.Definition
	at         pg.LSN   // at which its TOAST values exist
	values     [][]byte // by attnum - 1: first as stored, then detoasted, then as text
	then       func([][]byte) error
}

func newValueReader(h *scope, c *clones) *valueReader {
	return &valueReader{scope: h, clones: c, printers: map[pg.LSN]*stored.Printer{}, shapes: map[pg.LSN]func(pg.Oid) tabledef.Shape{}}
}

func (r *valueReader) close(ctx context.Context) {
	for _, p := range r.printers {
		p.Conn.Close(ctx)
	}
}

// queuePrint queues a tuple. The functions receive the texts in the order of the calls.
func (r *valueReader) queuePrint(ctx context.Context, d *timeline.Definition, t heap.Tuple, at pg.LSN, then func([][]byte) error) error {
	values, err := d.Values(t, len(d.Attributes))
	if err != nil {
		return err
	}
	// Estimate the size after detoasting, so that a batch of small tuples with large values stays bounded.
	for i, v := range values {
		const overhead, compressed, sizeMask = 100, 2, 1<<30 - 1
		switch a := &d.Attributes[i]; {
		case v == nil || a.Hidden: // a hidden column is dropped or virtual
			values[i] = nil
		case a.External(v):
			r.bytes += int(binary.LittleEndian.Uint32(v[2:])) // va_rawsize
		case a.Length == heap.Variable && v[0]&3 == compressed && len(v) >= 8:
			r.bytes += int(binary.LittleEndian.Uint32(v[4:]) & sizeMask)
		}
		r.bytes += overhead + len(v)
	}
	if r.pending = append(r.pending, &tupleValues{d, at, values, then}); len(r.pending) < batchRows && r.bytes < stored.BatchBytes {
		return nil
	}
	return r.flush(ctx)
}

// queueTest queues a tuple, and calls then if it satisfies a condition. A reader either prints, or tests one condition.
func (r *valueReader) queueTest(ctx context.Context, d *timeline.Definition, t heap.Tuple, at pg.LSN, condition string, then func()) error {
	r.condition = condition
	return r.queuePrint(ctx, d, t, at, func([][]byte) error {
		then()
		return nil
	})
}

// flush detoasts the pending tuples, prints or tests them in groups of one definition, and then calls their functions
// in the order in which they were queued.
func (r *valueReader) flush(ctx context.Context) error {
	batch, groups := r.pending, map[*timeline.Definition][]*tupleValues{}
	r.pending, r.bytes = nil, 0
	if err := r.detoast(ctx, batch); err != nil {
		return err
	}
	for _, t := range batch {
		groups[t.definition] = append(groups[t.definition], t)
	}
	interpret := r.printGroup
	if r.condition != "" {
		interpret = r.testGroup
	}
	for d, group := range groups {
		columns := slices.DeleteFunc(slices.Clone(d.Attributes), func(a tabledef.Attribute) bool { return a.Hidden })
		if err := interpret(ctx, d, columns, group); err != nil {
			return err
		}
	}
	for _, t := range batch {
		if t.then != nil {
			if err := t.then(t.values); err != nil {
				return err
			}
		}
	}
	return nil
}

// detoast replaces stored values with their contents. Those in TOAST tables are fetched concurrently.
func (r *valueReader) detoast(ctx context.Context, batch []*tupleValues) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for _, t := range batch {
		for i, v := range t.values {
			a := &t.definition.Attributes[i]
			if v == nil {
				continue
			}
			if !a.External(v) {
				var err error
				if t.values[i], err = a.Content(v, nil); err != nil {
					return errors.Join(err, group.Wait())
				}
				continue
			}
			group.Go(func() (err error) {
				t.values[i], err = a.Content(v, func(p heap.ToastPointer) ([]byte, error) {
					return t.definition.ToastFiles.Fetch(ctx, r.Lineage, t.at, p)
				})
				return err
			})
		}
	}
	return group.Wait()
}

// project returns the values that a group of tuples has in some columns.
func project(group []*tupleValues, columns []tabledef.Attribute) [][][]byte {
	rows := make([][][]byte, len(group))
	for i, t := range group {
		rows[i] = make([][]byte, len(columns))
		for j := range columns {
			rows[i][j] = t.values[columns[j].Number-1]
		}
	}
	return rows
}

// printGroup replaces the values of a group with their texts. Different columns may need different clones.
func (r *valueReader) printGroup(ctx context.Context, d *timeline.Definition, columns []tabledef.Attribute, group []*tupleValues) error {
	byPrinter := map[*stored.Printer][]tabledef.Attribute{}
	for _, a := range columns {
		p, err := r.printerFor(ctx, d, a)
		if err != nil {
			return err
		}
		a.Collation = 0 // the clone may lack it
		byPrinter[p] = append(byPrinter[p], a)
	}
	for p, columns := range byPrinter {
		texts, err := p.Print(ctx, columns, project(group, columns))
		if err != nil {
			return err
		}
		for i, row := range texts {
			for j, text := range row {
				group[i].values[columns[j].Number-1] = text
			}
		}
	}
	return nil
}

// testGroup removes the function of each tuple that fails the condition. One clone must know the types of all columns.
func (r *valueReader) testGroup(ctx context.Context, d *timeline.Definition, columns []tabledef.Attribute, group []*tupleValues) error {
	p, err := r.earliestPrinter(ctx, d, columns...)
	if err != nil {
		return err
	}
	// The condition may qualify columns with the name that the user gave, even for the rows of a partition.
	satisfied, err := p.Satisfies(ctx, r.names[0].Relation, columns, project(group, columns), r.condition)
	if err != nil {
		return fmt.Errorf("could not evaluate the condition for table %s: %w", nameOf(d.Relation), err)
	}
	for i, t := range group {
		if !satisfied[i] {
			t.then = nil
		}
	}
	return nil
}

// printerFor returns a clone that knows the values of a column. That is the one at the end of the window if the column
// keeps its type until then, since PostgreSQL does not change the stored form of a type that is in use.
func (r *valueReader) printerFor(ctx context.Context, d *timeline.Definition, a tabledef.Attribute) (*stored.Printer, error) {
	list, err := r.schema.Table(ctx, d.Oid)
	if err != nil {
		return nil, err
	}
	for _, next := range list[slices.Index(list, d):] {
		if !next.Has(a.Number) || next.Attributes[a.Number-1].Type != a.Type {
			break
		}
		d = next
	}
	if !inSpan(d.Ended) {
		return r.printerAt(ctx, r.After.LSN)
	}
	return r.earliestPrinter(ctx, d, a)
}

// earliestPrinter returns the clone at the start of the window, or else a running one, in which the types of some
// columns are as at the end of a definition. Failing that, it starts one there.
//
// Built-in types never change. Another type will do if the needed shape is Within it: equal, apart from further enum labels.
func (r *valueReader) earliestPrinter(ctx context.Context, d *timeline.Definition, columns ...tabledef.Attribute) (_ *stored.Printer, err error) {
	shape := func(at pg.LSN, typ pg.Oid) tabledef.Shape {
		if r.shapes[at] == nil {
			s := tabledef.Open(ctx, datadir.CatalogSource(r.Lineage), at, r.Database)
			shapes := s.Shapes(ctx)
			if err = errors.Join(err, s.Err); err != nil {
				return nil
			}
			r.shapes[at] = shapes
		}
		return r.shapes[at](typ)
	}
	for _, at := range slices.Insert(slices.Sorted(maps.Keys(r.printers)), 0, r.Before.LSN) {
		differs := slices.ContainsFunc(columns, func(a tabledef.Attribute) bool {
			return a.Type >= pg.FirstNormalOid && !shape(d.Until, a.Type).Within(shape(at, a.Type))
		})
		if err != nil {
			return nil, err
		} else if !differs {
			return r.printerAt(ctx, at)
		}
	}
	return r.printerAt(ctx, d.Until)
}

func (r *valueReader) printerAt(ctx context.Context, lsn pg.LSN) (*stored.Printer, error) {
	const maxClones = 8
	if p := r.printers[lsn]; p != nil {
		return p, nil
	}
	if len(r.printers) == maxClones {
		return nil, errors.New("the data types changed too often between the transactions; select a shorter span")
	}
	config, err := r.clones.Start(ctx, lsn)
	if err != nil {
		return nil, err
	}
	p, err := stored.OpenPrinter(ctx, config, r.Database)
	if err == nil {
		r.printers[lsn] = p
	}
	return p, err
}

package rowtrace

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/jackc/pgx/v5/pgtype"

	"everpage/cmd/internal/rows/pageread"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// KeySearch limits Displaced.
type KeySearch struct {
	Exempt func(pg.TransactionID) bool // its changes displace no row
	Oldest pg.TransactionID            // the first exempt transaction, whose tuples need no trace
	Wanted func(text []byte) bool      // a key with an unwanted value may be ignored
}

// Displaced returns the tuples at From whose rows have been deleted or rekeyed, and whose Table.Key belongs to a row
// with other values at Until.
func (t *Tracer) Displaced(ctx context.Context, table *rowchange.Table, s KeySearch) (tids []heap.TID, err error) {
	if err := t.Follow(ctx, table, nil); err != nil { // initializes the caches
		return nil, err
	}
	first, err := t.epoch(ctx, table, t.From)
	if err != nil || first == nil {
		return nil, err
	}
	last, err := t.epoch(ctx, table, t.Until.LSN)
	if err != nil || last == nil || last == first && len(first.changed) == 0 {
		return nil, err
	}
	start, err := pageread.Open(ctx, t.Pages, t.Until.Branch, t.From)
	if err = errors.Join(err, first.describe(ctx), last.describe(ctx)); err != nil {
		return nil, err
	}
	var all []int
	for i := range table.Columns {
		if first.comparable(last, i) {
			all = append(all, i)
		}
	}
	key, current := first.identifying(last), map[uint64]uint64{} // the hashes of rows, by those of their keys
	err = last.scan(ctx, last.end, last != first, func(_ heap.TID, tuple heap.Tuple) error {
		if tuple.Xmin() != s.Oldest && last.mayMatch(tuple, s.Wanted) {
			current[last.identity(tuple, key)] = last.identity(tuple, all)
		}
		return nil
	})
	if err != nil || len(current) == 0 {
		return nil, err
	}
	var traces []*Trace
	lost := map[*Trace]heap.TID{}
	err = first.scan(ctx, start, last != first, func(tid heap.TID, tuple heap.Tuple) error {
		if row, ok := current[first.identity(tuple, key)]; ok && row != first.identity(tuple, all) {
			r := &Trace{TID: tid, Xmin: tuple.Xmin(), At: t.From}
			r.Wrote = func(commit mvcc.Commit, columns []int) {
				if !s.Exempt(commit.XID) && (r.Fate >= RowDeleted || slices.ContainsFunc(columns, func(i int) bool { return slices.Contains(key, i) })) {
					lost[r] = tid
				}
			}
			traces = append(traces, r)
		}
		return nil
	})
	if err == nil {
		err = t.Follow(ctx, table, traces)
	}
	for r, tid := range lost {
		if r.Fate != RowExists {
			tids = append(tids, tid)
		}
	}
	return tids, err
}

// scan calls fn for the tuples that are visible at a moment, in the whole file or in the changed blocks.
func (e *epoch) scan(ctx context.Context, m *pageread.Moment, whole bool, fn pageread.TupleFunc) error {
	size, err := m.Past.Blocks(ctx, pg.RelFork{RelFileLocator: e.relation.File}, m.LSN)
	if err != nil {
		return err
	} else if whole || size > e.size { // VACUUM has truncated the file
		return m.EachVisible(ctx, e.relation.File, fn)
	}
	n, _ := slices.BinarySearch(e.changed, size)
	for blocks := range slices.Chunk(e.changed[:n], pageapi.MaxBatch) {
		pages, err := m.ReadPages(ctx, e.relation.File, blocks)
		for i, page := range pages {
			for tid := (heap.TID{Block: blocks[i], Item: 1}); err == nil && int(tid.Item) <= page.ItemCount(); tid.Item++ {
				var tuple heap.Tuple
				if tuple, err = m.VisibleAt(ctx, page, tid); tuple != nil {
					err = fn(tid, tuple)
				}
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// mayMatch reports whether a tuple's key has no NULL, and no unwanted value among those that need no server to print.
func (e *epoch) mayMatch(tuple heap.Tuple, wanted func([]byte) bool) bool {
	values, err := e.layout.Values(tuple, len(e.layout.Attributes))
	return err != nil || !slices.ContainsFunc(e.table.Key, func(i int) bool {
		a := e.attributes[i]
		if a == nil || values[a.Number-1] == nil {
			return true
		} else if a.External(values[a.Number-1]) {
			return false
		}
		switch v, err := content(a, values[a.Number-1], nil); {
		case isInteger(a):
			return !wanted(strconv.AppendInt(nil, int64(binary.LittleEndian.Uint64(v)), 10))
		case a.Type == pgtype.UUIDOID:
			return !wanted(fmt.Appendf(nil, "%x-%x-%x-%x-%x", v[:4], v[4:6], v[6:8], v[8:10], v[10:]))
		default:
			return err == nil && (a.Type == pgtype.TextOID || a.Type == pgtype.VarcharOID) && !wanted(v)
		}
	})
}

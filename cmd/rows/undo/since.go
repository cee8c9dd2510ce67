package undo

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// laterState is what has become of a staged row after the plan was made.
type laterState struct {
	n       int64
	same    bool // it still exists, with the same key
	deleted bool
	xmin    pg.TransactionID // of its latest version
	writer  pg.TransactionID // the last transaction that wrote it, or 0
	written []bool           // by column of batch.table: a transaction changed it
}

func appendPlace(field []byte, tid heap.TID, xmin pg.TransactionID) []byte {
	for _, n := range [...]uint32{tid.Block, uint32(tid.Item), xmin} {
		field = binary.LittleEndian.AppendUint32(field, n)
	}
	return field
}

func parsePlace(field []byte) (heap.TID, pg.TransactionID) {
	word := binary.LittleEndian.Uint32
	return heap.TID{Block: word(field), Item: pg.OffsetNumber(word(field[4:]))}, word(field[8:])
}

// since follows the staged rows with some ascending numbers from Plan.Now to a later position.
func (b *batch) since(ctx context.Context, numbers []int64, until pageapi.Position) ([]laterState, error) {
	states := make([]laterState, len(numbers))
	traces := make([]*rowtrace.Trace, len(numbers))
	leaves := make([]*rowchange.Table, len(numbers))
	byLeaf := map[*rowchange.Table][]*rowtrace.Trace{}
	in := b.records()
	var fields [][]byte
	var read int64
	for i, n := range numbers {
		for ; read < n; read++ {
			var err error
			if fields, err = spoolfile.ReadRecord(in, fields[:0]); err != nil {
				return nil, err
			}
		}
		states[i] = laterState{n: n, written: make([]bool, len(b.table.Columns))}
		if flags := fields[flagsField]; flags[0] == insertRow || rowlife.State(flags[1]) != rowlife.Pending {
			continue
		}
		leaf := b.leaves[binary.LittleEndian.Uint32(fields[leavesField])]
		leaves[i] = leaf
		traces[i] = &rowtrace.Trace{At: b.owner.Now.LSN}
		traces[i].TID, traces[i].Xmin = parsePlace(fields[placeField])
		byLeaf[leaf] = append(byLeaf[leaf], traces[i])
	}
	tracer := &rowtrace.Tracer{Pages: b.owner.Source.Pages, From: b.owner.Now.LSN, Until: until, TrustKeys: b.owner.TrustKeys}
	for leaf, list := range byLeaf {
		if err := tracer.Follow(ctx, leaf, list); err != nil {
			return nil, fmt.Errorf("could not read the latest changes of table %s: %w", rowout.Escape(leaf.String()), err)
		}
	}
	for i, t := range traces {
		if t != nil {
			states[i].set(t, leaves[i], b.table)
		}
	}
	return states, nil
}

func (s *laterState) set(t *rowtrace.Trace, leaf, top *rowchange.Table) {
	s.same = t.KeepsKey(leaf)
	s.deleted = t.Fate == rowtrace.RowDeleted
	s.xmin = t.Xmin
	for _, e := range t.Events {
		s.writer = e.XID
		for i := range s.written {
			s.written[i] = s.written[i] || slices.Contains(e.Changed, position(leaf, top, i))
		}
	}
}

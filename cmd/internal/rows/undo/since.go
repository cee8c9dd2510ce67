package undo

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/rowtrace"
	"everpage/cmd/internal/rows/spoolfile"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// laterState is what has become of a staged row after the plan was made.
type laterState struct {
	n       int64
	same    bool             // it still exists, with the same key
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
		state := &states[i]
		*state = laterState{n: n, written: make([]bool, len(b.table.Columns))}
		if flags := fields[flagsField]; flags[0] == insertRow || rowState(flags[1]) != rowPending {
			continue
		}
		leaf := b.leaves[binary.LittleEndian.Uint32(fields[leavesField])]
		traces[i] = &rowtrace.Trace{At: b.owner.Now.LSN, Wrote: func(commit mvcc.Commit, columns []int) {
			state.writer = commit.XID
			for j := range state.written {
				state.written[j] = state.written[j] || slices.Contains(columns, (&row{Change: rowchange.Change{Table: leaf}}).position(b.table, j))
			}
		}}
		traces[i].TID, traces[i].Xmin = parsePlace(fields[placeField])
		byLeaf[leaf] = append(byLeaf[leaf], traces[i])
	}
	tracer := &rowtrace.Tracer{Pages: b.owner.Source.Pages, From: b.owner.Now.LSN, Until: until, Undos: new(undomark.Marks).Reinserting}
	for leaf, list := range byLeaf {
		if err := tracer.Follow(ctx, leaf, list); err != nil {
			return nil, fmt.Errorf("could not read the latest changes of table %s: %w", rowout.Escape(leaf.String()), err)
		}
	}
	for i, t := range traces {
		if t != nil {
			states[i].same = t.Fate == rowtrace.RowExists
			states[i].xmin = t.Xmin
		}
	}
	return states, nil
}

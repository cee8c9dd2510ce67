package recovery

import (
	"encoding/binary"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/pageapi"
	"everpage/redo"
	"everpage/wal/pg"
)

// record writes one record of a history, which ends at an LSN.
type record func(w *chunk.Writer, end pg.LSN) error

const recordBytes = 0x100

func commitAt(xid pg.TransactionID, second pg.Timestamp) record {
	return func(w *chunk.Writer, end pg.LSN) error {
		return w.Transaction(redo.TransactionEnd{Commit: true, XID: xid, Time: second * 1e6}, end-recordBytes, end)
	}
}

func dropStep(step uint32, xid pg.TransactionID) record {
	return func(w *chunk.Writer, end pg.LSN) error {
		value := binary.LittleEndian.AppendUint64(nil, uint64(end-recordBytes))
		return w.Meta(redo.MetaRemoval, [2]uint32{step, 16384}, end, binary.LittleEndian.AppendUint32(value, xid))
	}
}

func TestGoal(t *testing.T) {
	const start, never = 0x1000, 0
	at := func(second pg.Timestamp) pageapi.Target { return pageapi.Target{Time: new(second * 1e6)} }
	second := pageapi.Target{XID: new(pg.TransactionID(2))}
	point := func(w *chunk.Writer, end pg.LSN) error { return w.RestorePoint("point", 0, end-recordBytes, end) }
	steady := []record{commitAt(1, 100), commitAt(2, 102), point, commitAt(3, 104)}
	for name, c := range map[string]struct {
		goal    goal
		history []record
		needs   int // records
	}{
		"the latest state":       {goal{}, steady, never},
		"an LSN within a record": {goal{target: pageapi.Target{LSN: start + recordBytes + 1}}, steady, 2},
		"a transaction":          {goal{target: second}, steady, 2},
		"a later fork":           {goal{target: second, floor: start + 4*recordBytes}, steady, 4},
		"an ID that may recur":   {goal{target: second, end: 2 * wraparoundBytes}, steady, never},
		"a restore point":        {goal{target: pageapi.Target{Name: "point"}}, steady, 3},
		"the time of a commit":   {goal{target: at(102)}, steady, 4},
		"after the last commit":  {goal{target: at(105)}, steady, never},
		"a time in a pause":      {goal{target: at(200)}, []record{commitAt(1, 100), commitAt(2, 900), commitAt(3, 950), commitAt(4, 1000)}, 4},
		"a jump of the clock":    {goal{target: at(200)}, []record{commitAt(1, 100), commitAt(2, 900), commitAt(3, 150), commitAt(4, 1000)}, never},
		"within DROP DATABASE": {goal{target: second},
			[]record{dropStep(redo.RemovalMarked, 0), commitAt(2, 100), dropStep(redo.RemovalDatabase, 3), commitAt(3, 101)}, 4},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			pages, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
			must(err)
			defer pages.Close()
			w, err := pages.Writer(1)
			must(err)
			defer w.Close()
			c.goal.store, c.goal.lineage = pages, 1
			for i, write := range c.history {
				end := pg.LSN(start + (i+1)*recordBytes)
				must(write(w, end))
				must(w.Commit(chunk.Progress{Start: start, Consistent: start, Readable: end, Resume: end}))
				reached, err := c.goal.reached(t.Context())
				must(err)
				if want := c.needs != never && i+1 >= c.needs; reached != want {
					t.Errorf("after %d records, reached is %t", i+1, reached)
				}
			}
		})
	}
}

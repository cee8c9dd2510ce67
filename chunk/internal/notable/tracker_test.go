package notable

import (
	"encoding/binary"
	"reflect"
	"testing"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

var orders = pg.RelFileLocator{Spc: 1663, DB: 5, Rel: 20000}

// feed gives a tracker synthetic records, and collects its notes.
type feed struct {
	t       *testing.T
	tracker *Tracker
	at      pg.LSN
	notes   []Note
}

func newFeed(t *testing.T) *feed {
	f := &feed{t: t, at: 1000}
	f.resume(nil, 700)
	return f
}

func (f *feed) resume(state []byte, nextXID pg.TransactionID) {
	f.tracker = Resume(state, f.at, nextXID, func(_ redo.MetaKind, id [2]uint32, lsn pg.LSN, value []byte) error {
		if id[0] != NotesID {
			return nil
		}
		n, err := DecodeNote(lsn, value)
		f.notes = append(f.notes, n)
		return err
	})
}

func (f *feed) record(rec wal.Record) {
	rec.Major, rec.Start, rec.End = 17, f.at, f.at+64
	f.at = rec.End
	if err := f.tracker.Record(&rec); err != nil {
		f.t.Fatal(err)
	}
}

func (f *feed) insert(xid pg.TransactionID, rows int) {
	for range rows {
		f.record(wal.Record{Rmgr: wal.RmHeap, XID: xid, Blocks: []wal.Block{{PageKey: pg.PageKey{RelFork: pg.RelFork{RelFileLocator: orders}}}}})
	}
}

func (f *feed) commit(xid pg.TransactionID, subtransactions ...pg.TransactionID) {
	const hasInfo, hasSubxacts = 0x80, 2
	main := make([]byte, 8)
	for _, n := range append([]uint32{hasSubxacts, uint32(len(subtransactions))}, subtransactions...) {
		main = binary.LittleEndian.AppendUint32(main, n)
	}
	f.record(wal.Record{Rmgr: wal.RmTransaction, Info: hasInfo, XID: xid, Main: main})
}

func TestCountsSurviveResume(t *testing.T) {
	f := newFeed(t)
	f.insert(701, 60)
	f.insert(702, 500) // rolled back, so the commit does not list it
	f.insert(703, MinRows-1)
	f.resume(f.tracker.State(f.at), 704)
	f.insert(700, 40)
	f.commit(703)
	f.commit(700, 701)
	want := []Note{{XID: 700, First: 1000, Start: f.at - 64, End: f.at, Files: []File{{orders, redo.RowCounts{Inserted: 100}}}}}
	if !reflect.DeepEqual(f.notes, want) {
		t.Errorf("got %+v, want %+v", f.notes, want)
	}
}

func TestStaleStateMakesOpenTransactionsPartial(t *testing.T) {
	f := newFeed(t)
	state := f.tracker.State(f.at)
	f.insert(700, 500)
	resumed := f.at
	f.resume(state, 701)
	f.insert(701, 1)
	f.commit(701)
	f.commit(700)
	if len(f.notes) != 1 || f.notes[0].XID != 700 || !f.notes[0].Partial {
		t.Errorf("got %+v, want a partial note of 700", f.notes)
	}
	if got, want := Tail(f.tracker.State(f.at), f.at), (Range{resumed, f.at}); got != want {
		t.Errorf("the tail is %v, want %v", got, want)
	}
}

func TestManySubtransactionsAreBounded(t *testing.T) {
	f := newFeed(t)
	f.insert(700, 200)
	var subtransactions []pg.TransactionID
	for xid := pg.TransactionID(702); xid < 3*maxEntries; xid++ {
		f.insert(xid, 1)
		subtransactions = append(subtransactions, xid)
		if len(f.tracker.open) > maxEntries {
			t.Fatalf("%d tallies are open", len(f.tracker.open))
		}
	}
	f.commit(701, subtransactions...)
	f.commit(700)
	if len(f.notes) != 2 || !f.notes[0].Partial || f.notes[0].Rows() < maxEntries/2 || f.notes[1].Partial || f.notes[1].Rows() != 200 {
		t.Errorf("got %+v, want a partial note and an exact one", f.notes)
	}
	if len(f.tracker.open) != 0 || f.tracker.entries != 0 {
		t.Errorf("%d tallies and %d entries are left", len(f.tracker.open), f.tracker.entries)
	}
}

func TestCheckpointForgetsCrashedTransactions(t *testing.T) {
	f := newFeed(t)
	f.insert(700, 1)
	f.insert(701, 1)
	const online = 0x10
	f.record(wal.Record{Rmgr: wal.RmXLOG, Info: online, Main: (&pg.CheckPoint{OldestActiveXID: 701}).Encode(17)})
	if len(f.tracker.open) != 1 || f.tracker.open[701] == nil || f.tracker.lost != 0 {
		t.Errorf("open are %v, and lost is %d", f.tracker.open, f.tracker.lost)
	}
}

func TestTemporaryTablesAreNotDDL(t *testing.T) {
	class := func(n redo.RowCounts) []File { return []File{{pg.RelFileLocator{Rel: pgClass}, n}} }
	for name, c := range map[string]struct {
		tally
		relations  int
		files, ddl bool
	}{
		"create temporary":      {tally{temporary: 2, files: class(redo.RowCounts{Inserted: 2})}, 2, false, false},
		"drop temporary":        {tally{files: class(redo.RowCounts{Deleted: 2})}, 2, false, false},
		"drop":                  {tally{files: class(redo.RowCounts{Deleted: 2})}, 2, true, true},
		"create":                {tally{files: class(redo.RowCounts{Inserted: 1})}, 1, false, true},
		"alter beside the same": {tally{temporary: 1, files: class(redo.RowCounts{Inserted: 1, Updated: 1, Deleted: 1})}, 2, false, true},
		"analyze":               {tally{}, 1, false, false},
	} {
		o := &redo.Completion{Invalidates: true, DropsFiles: c.files, Relations: make([]pg.Oid, c.relations)}
		if ddl, _ := classify(&c.tally, o); ddl != c.ddl {
			t.Errorf("%s: DDL is %t", name, ddl)
		}
	}
}

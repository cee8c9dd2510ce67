package notable

import (
	"encoding/binary"
	"math/rand/v2"
	"reflect"
	"slices"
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
		if id != [2]uint32{} {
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

func (f *feed) write(xid pg.TransactionID, file pg.RelFileLocator, info uint8, data []byte) {
	block := wal.Block{RelFileLocator: file, Data: data}
	f.record(wal.Record{Rmgr: wal.RmHeap, Info: info, XID: xid, Blocks: []wal.Block{block}})
}

func (f *feed) insert(xid pg.TransactionID, rows int) {
	for range rows {
		f.write(xid, orders, 0, nil)
	}
}

func (f *feed) message(xid pg.TransactionID, prefix string, size int) {
	f.record(wal.Record{Rmgr: wal.RmLogicalMessage, XID: xid, Main: slices.Concat([]byte{4: 1, 23: 0}, []byte(prefix), make([]byte, 1+size))})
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
	f.resume(state, 701)
	f.insert(701, 1)
	f.commit(701)
	f.commit(700)
	if len(f.notes) != 1 || f.notes[0].XID != 700 || !f.notes[0].Partial {
		t.Errorf("got %+v, want a partial note of 700", f.notes)
	}
}

func TestManySubtransactionsAreBounded(t *testing.T) {
	f := newFeed(t)
	f.insert(700, 200)
	var subtransactions []pg.TransactionID
	for xid := pg.TransactionID(702); xid < 3*maxEntries; xid++ {
		f.insert(xid, 1)
		subtransactions = append(subtransactions, xid)
		if len(f.tracker.open.all()) > maxEntries {
			t.Fatalf("%d tallies are open", len(f.tracker.open.all()))
		}
	}
	f.commit(701, subtransactions...)
	f.commit(700)
	if len(f.notes) != 2 || !f.notes[0].Partial || f.notes[0].Rows() < maxEntries/2 || f.notes[1].Partial || f.notes[1].Rows() != 200 {
		t.Errorf("got %+v, want a partial note and an exact one", f.notes)
	}
	if len(f.tracker.open.all()) != 0 || f.tracker.entries != 0 {
		t.Errorf("%d tallies and %d entries are left", len(f.tracker.open.all()), f.tracker.entries)
	}
}

func TestCheckpointForgetsCrashedTransactions(t *testing.T) {
	f := newFeed(t)
	f.insert(700, 1)
	f.insert(701, 1)
	f.message(700, "audit", 1)
	const online = 0x10
	f.record(wal.Record{Rmgr: wal.RmXLOG, Info: online, Main: (&pg.CheckPoint{OldestActiveXID: 701}).Encode(17)})
	if len(f.tracker.open.all()) != 1 || f.tracker.open.all()[701] == nil || f.tracker.lost != 0 || f.tracker.messageBytes != 0 {
		t.Errorf("open are %v, and lost is %d", f.tracker.open.all(), f.tracker.lost)
	}
}

func TestMessagesLeaveRoomForAnUndo(t *testing.T) {
	f := newFeed(t)
	for xid := range pg.TransactionID(5000) {
		f.message(701+xid, "audit", 3000)
	}
	f.message(700, undoPrefix, maxMarkBytes)
	size := len(f.tracker.State(f.at))
	if f.commit(700); size > 2*maxOpenBytes || len(f.notes) != 1 || f.notes[0].Messages[0].Truncated {
		t.Errorf("the state has %d bytes, and there are %d notes", size, len(f.notes))
	}
}

func TestHistogramIsBounded(t *testing.T) {
	h, total := Histogram{Width: 1}, int64(0)
	for i := range pg.Timestamp(3 * maxBuckets) {
		h.Add(FileWrites{orders, 1}, Bucket{Transactions: 1, First: i})
	}
	for _, b := range h.Buckets {
		total += b.Transactions
	}
	if len(h.Buckets) > maxBuckets || h.Width != 4 || total != 3*maxBuckets {
		t.Errorf("%d buckets of width %d count %d transactions", len(h.Buckets), h.Width, total)
	}
}

// Saving the state writes what changed since the last time, however much else is open.
func TestStateCostsWhatChanged(t *testing.T) {
	f := newFeed(t)
	for i := range pg.Oid(5000) {
		f.insert(1000+i, 1)
		f.write(700, pg.RelFileLocator{Rel: 30000 + i}, 0, nil)
	}
	const batches = 20_000
	state, written := f.tracker.State(f.at), 0
	for i := range pg.TransactionID(batches) {
		f.write(700, pg.RelFileLocator{Rel: 30000}, 0, nil)
		f.insert(10_000+i, 1)
		f.commit(10_000 + i - 1)
		next := f.tracker.State(f.at)
		if written += len(next); &next[0] == &state[0] {
			written -= len(state)
		}
		if state = next; len(state) > 1<<19 {
			t.Fatalf("the state has grown to %d bytes", len(state))
		}
	}
	if written/batches > 200 {
		t.Errorf("%d bytes were written for each batch, with a state of %d", written/batches, len(state))
	}
}

// A tracker that restarts from its state at random takes the same notes as one that never does.
func TestResumeChangesNoNote(t *testing.T) {
	for seed := range uint64(20) {
		var notes [2][]Note
		for i := range notes {
			f, rng := newFeed(t), rand.New(rand.NewPCG(seed, 0))
			next, open := pg.TransactionID(700), []pg.TransactionID{}
			var state, saved []byte
			for range 5000 {
				switch n := rng.IntN(100); {
				case n < 10 || len(open) < 3:
					next, open = next+1, append(open, next)
				case n < 30:
					f.message(open[rng.IntN(len(open))], []string{"audit", "", undoPrefix}[n%3], n)
				case n < 70:
					xid, file := open[rng.IntN(len(open))], pg.RelFileLocator{Rel: 20000 + rng.Uint32N(12)}
					for range rng.IntN(40) {
						f.write(xid, file, 0, nil)
					}
				case n < 76:
					rng.Shuffle(len(open), func(a, b int) { open[a], open[b] = open[b], open[a] })
					end := 1 + rng.IntN(3)
					f.commit(open[0], open[1:end]...)
					open = open[end:]
				default:
					if !slices.Equal(state, saved) {
						t.Fatal("an earlier state was modified")
					}
					state = f.tracker.State(f.at)
					if saved = slices.Clone(state); n == 99 && i == 1 {
						f.resume(state, next)
					}
				}
			}
			notes[i] = f.notes
		}
		if len(notes[0]) < 50 || !reflect.DeepEqual(notes[0], notes[1]) {
			t.Fatalf("seed %d: %d notes with restarts differ from the %d without", seed, len(notes[1]), len(notes[0]))
		}
	}
}

func TestTemporaryTablesAreNotDDL(t *testing.T) {
	f := newFeed(t)
	class := pg.RelFileLocator{DB: 5, Rel: pgClass}
	create := func(rel pg.Oid, persistence byte) {
		const header = 6 // xl_heap_header, and the padding up to t_hoff
		data := make([]byte, header+140)
		data[4], data[header+114] = 24, persistence
		binary.LittleEndian.PutUint32(data[header:], rel)
		f.write(700, class, 0, data)
	}
	const temporary, index, permanent, reused = 20001, 20002, 20003, 20004
	create(temporary, 't')
	create(index, 't')
	create(permanent, 'p')
	create(reused, 't')
	create(reused, 'p')
	for name, c := range map[string]struct {
		redo.RowCounts
		relations  []pg.Oid
		files, ddl bool
	}{
		"create temporary":      {redo.RowCounts{Inserted: 2}, []pg.Oid{temporary, index}, false, false},
		"index temporary":       {redo.RowCounts{Inserted: 1}, []pg.Oid{temporary, index}, false, false},
		"truncate temporary":    {redo.RowCounts{Updated: 2}, []pg.Oid{temporary, index}, false, false},
		"drop old temporary":    {redo.RowCounts{Deleted: 2}, []pg.Oid{17000, 17001}, false, false},
		"drop":                  {redo.RowCounts{Deleted: 1}, []pg.Oid{permanent}, true, true},
		"create":                {redo.RowCounts{Inserted: 1}, []pg.Oid{permanent}, false, true},
		"alter beside the same": {redo.RowCounts{Inserted: 1, Updated: 1, Deleted: 1}, []pg.Oid{temporary, permanent}, false, true},
		"alter with a used OID": {redo.RowCounts{Updated: 1}, []pg.Oid{reused}, false, true},
		"analyze":               {redo.RowCounts{}, []pg.Oid{permanent}, false, false},
	} {
		x := &tally{}
		if c.RowCounts != (redo.RowCounts{}) {
			x.add(&class, c.RowCounts)
		}
		o := &redo.Completion{Invalidates: true, DropsFiles: c.files, Database: class.DB, Relations: c.relations}
		if ddl, _ := classify(x, o, &f.tracker.temporary); ddl != c.ddl {
			t.Errorf("%s: DDL is %t", name, ddl)
		}
	}
}

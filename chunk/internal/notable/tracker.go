package notable

import (
	"maps"
	"slices"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

const (
	maxEntries  = 1 << 14 // pairs of an open transaction or subtransaction and a file
	maxListed   = 1 << 13 // files of a tally, and relations of a note
	maxSearched = 8       // files of a tally that are found without an index
)

// Store writes a version of a metadata object, as chunk.Writer.Meta does.
type Store func(kind redo.MetaKind, id [2]uint32, lsn pg.LSN, value []byte) error

// Tracker counts the tuples that open transactions write, and stores a Note when one that stands out commits. WAL does
// not name the parent of a subtransaction until the commit, so each is counted by itself.
type Tracker struct {
	OnLoss func(Loss) // if set, it is called once for each kind of loss of a commit

	store   Store
	at      pg.LSN // the end of the last record
	open    openTallies
	entries int // files of all tallies
	// Transactions that precede lost, unless it is 0, may have records that were not seen or were forgotten.
	lost pg.TransactionID

	messages     map[pg.TransactionID][]Message // of open transactions and subtransactions
	messageBytes int

	temporary temporaries
	emptied   map[relationID]pg.TransactionID // new files that may come from a truncation; see inspectFiles
	summary   summary

	log     []byte // the state
	changed []entryRef

	free    []*tally
	outcome redo.Completion
	files   []File
	buf     []byte
}

// tally is what one transaction or subtransaction has written.
type tally struct {
	xid     pg.TransactionID
	first   pg.LSN
	partial bool
	logged  bool // the state has it
	files   []entry
	index   map[pg.RelFileLocator]int // into files, if there are many
	evidence
}

type entry struct {
	File
	changed bool // since the last State
}

// Record counts a record, unless the tracker is already past it.
func (t *Tracker) Record(rec *wal.Record) error {
	if rec.End <= t.at {
		return nil
	}
	t.at = rec.End
	switch rec.Rmgr {
	case wal.RmHeap, wal.RmHeap2:
		if n := redo.RowsOf(rec); n != (redo.RowCounts{}) && rec.XID != 0 {
			t.count(rec, n)
		}
		return nil
	case wal.RmLogicalMessage:
		t.message(rec)
	case wal.RmTransaction:
		if t.outcome.Decode(rec) {
			return t.end(rec, &t.outcome)
		}
	case wal.RmDatabase:
		t.temporary.clear()
	case wal.RmXLOG:
		if oldest := redo.OldestActive(rec); oldest != 0 {
			t.expire(oldest)
		}
	}
	if rec.Rmgr == wal.RmStorage || len(t.emptied) > 0 {
		t.inspectFiles(rec)
	}
	return nil
}

func precedes(a, b pg.TransactionID) bool { return int32(a-b) < 0 }

func (t *Tracker) isLost(xid pg.TransactionID) bool { return t.lost != 0 && precedes(xid, t.lost) }

func (t *Tracker) count(rec *wal.Record, n redo.RowCounts) {
	file := &rec.Blocks[0].RelFileLocator
	if file.Rel < pg.FirstNormalOid && roleOf(file.Rel) == statistics {
		return
	}
	x := t.open.get(rec.XID)
	if x == nil {
		x = t.begin(rec.XID, rec.Start)
		t.open.put(x)
	}
	if file.Rel < pg.FirstNormalOid {
		t.inspectCatalog(x, rec, n)
	}
	known := len(x.files)
	i := x.add(file, n)
	if e := &x.files[i]; !e.changed {
		e.changed, t.changed = true, append(t.changed, entryRef{x.xid, x, i})
	}
	if t.entries += len(x.files) - known; t.entries > maxEntries {
		t.evict(rec.XID)
	}
}

func (t *Tracker) begin(xid pg.TransactionID, first pg.LSN) *tally {
	var x *tally
	if n := len(t.free); n > 0 {
		x, t.free = t.free[n-1], t.free[:n-1]
	} else {
		x = &tally{}
	}
	x.xid, x.first, x.partial, x.logged, x.index, x.evidence = xid, first, t.isLost(xid), false, nil, evidence{}
	return x
}

// add returns the index of the entry that changed. If the tally is full, it becomes partial, which any entry records.
func (x *tally) add(file *pg.RelFileLocator, n redo.RowCounts) int {
	i := x.find(file)
	if i < 0 {
		if i = len(x.files); i >= maxListed {
			x.partial = true
			return 0
		}
		x.files = append(x.files, entry{File: File{RelFileLocator: *file}})
	}
	f := &x.files[i]
	f.Inserted = max(0, f.Inserted+n.Inserted)
	f.Updated += n.Updated
	f.Deleted += n.Deleted
	return i
}

// find returns the index of a file's entry, or -1.
func (x *tally) find(file *pg.RelFileLocator) int {
	if len(x.files) <= maxSearched {
		for i := range x.files {
			if f := &x.files[i]; f.Rel == file.Rel && f.DB == file.DB && f.Spc == file.Spc {
				return i
			}
		}
		return -1
	}
	if x.index == nil {
		x.index = map[pg.RelFileLocator]int{}
	}
	for i := len(x.index); i < len(x.files); i++ {
		x.index[x.files[i].RelFileLocator] = i
	}
	if i, ok := x.index[*file]; ok {
		return i
	}
	return -1
}

// detach takes a tally out of the open ones.
func (t *Tracker) detach(x *tally) {
	t.open.delete(x)
	t.entries -= len(x.files)
	t.logRemoval(x)
}

func (t *Tracker) remove(x *tally) {
	t.detach(x)
	t.recycle(x)
}

// recycle empties a tally, and keeps it for reuse if it is small.
func (t *Tracker) recycle(x *tally) {
	x.files = x.files[:0]
	if len(t.free) < maxEntries/2 && cap(x.files) <= 2*maxSearched {
		t.free = append(t.free, x)
	}
}

// evict forgets half of the entries: first the tallies with few rows, and of those the oldest. Typically they are
// subtransactions of a loop with an exception handler.
func (t *Tracker) evict(current pg.TransactionID) {
	// Sorting plain numbers is several times faster. Open transactions are within 2^31 of each other.
	origin := current + 1<<31
	open := t.open.all()
	order := make([]uint64, 0, len(open))
	for xid, x := range open {
		var rows int64
		for i := range x.files {
			rows += x.files[i].rows()
		}
		order = append(order, bit(rows >= MinRows)<<32|uint64(xid-origin))
	}
	slices.Sort(order)
	for _, key := range order {
		if t.entries <= maxEntries/2 {
			return
		}
		x := open[uint32(key)+origin]
		if !t.isLost(x.xid) {
			t.lost = max(x.xid+1, pg.FirstNormalXID)
		}
		t.remove(x)
	}
}

// expire forgets the transactions that ended in a crash, without an abort record.
func (t *Tracker) expire(oldestActive pg.TransactionID) {
	for xid, x := range t.open.all() {
		if precedes(xid, oldestActive) {
			t.remove(x)
		}
	}
	for xid := range t.messages {
		if precedes(xid, oldestActive) {
			t.takeMessages(xid)
		}
	}
	maps.DeleteFunc(t.emptied, func(_ relationID, xid pg.TransactionID) bool { return precedes(xid, oldestActive) })
	if !t.isLost(oldestActive) {
		t.lost = 0
	}
}

// end handles a commit or an abort. A subtransaction that is rolled back has an abort record of its own, and is not
// listed in its parent's commit record.
func (t *Tracker) end(rec *wal.Record, o *redo.Completion) error {
	sum := t.open.get(o.XID)
	if sum == nil {
		sum = t.begin(o.XID, rec.Start)
	} else {
		t.detach(sum)
	}
	defer t.recycle(sum)
	for _, xid := range o.Subtransactions {
		x := t.open.get(xid)
		if x == nil {
			sum.partial = sum.partial || t.isLost(xid)
			continue
		}
		sum.first, sum.partial = min(sum.first, x.first), sum.partial || x.partial
		sum.evidence = evidence{sum.rewrites + x.rewrites, sum.droppedColumns + x.droppedColumns}
		for i := range x.files {
			sum.add(&x.files[i].RelFileLocator, x.files[i].RowCounts)
		}
		t.remove(x)
	}
	messages, truncated := t.endMessages(o), t.endFiles(o)
	if !o.Commit {
		return nil
	}
	if len(messages) > 0 {
		t.buf = appendMessages(append(t.buf[:0], formatVersion), messages...)
		if err := t.store(MetaKind, MessagesID, rec.End, t.buf); err != nil {
			return err
		}
	}
	ddl, written := classify(sum, o, &t.temporary)
	undo := slices.ContainsFunc(messages, Message.isMark)
	noted := ddl || undo || sum.partial || written >= MinRows
	if err := t.storeWrites(sum, o, rec.Start, ddl, noted); err != nil || !noted {
		return err
	}
	if t.OnLoss != nil && !undo {
		t.reportLosses(sum, o, truncated)
	}
	t.files = t.files[:0]
	for i := range sum.files {
		t.files = append(t.files, sum.files[i].File)
	}
	n := Note{
		XID: o.XID, Time: o.Time, First: sum.first, Start: rec.Start, DDL: ddl, Files: t.files, Messages: messages,
		Partial: sum.partial || len(o.Relations) > maxListed, Database: o.Database, Relations: o.Relations[:min(len(o.Relations), maxListed)],
	}
	t.buf = n.append(t.buf[:0])
	return t.store(MetaKind, [2]uint32{}, rec.End, t.buf)
}

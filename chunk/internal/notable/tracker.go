package notable

import (
	"cmp"
	"maps"
	"slices"

	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

const (
	coverageStep = 16 << 20 // bytes of WAL between two versions of CoverageID
	maxEntries   = 1 << 14  // pairs of an open transaction or subtransaction and a file
	maxListed    = 1 << 13  // files of a tally, and relations of a note
	maxSearched  = 8        // files of a tally that are found without an index
)

// Store writes a version of a metadata object, as chunk.Writer.Meta does.
type Store func(kind redo.MetaKind, id [2]uint32, lsn pg.LSN, value []byte) error

// Tracker counts the tuples that open transactions write, and stores a Note when one that stands out commits. WAL does
// not name the parent of a subtransaction until the commit, so each is counted by itself.
type Tracker struct {
	store     Store
	since, at pg.LSN // it has seen every record that ends in (since, at]
	open      map[pg.TransactionID]*tally
	entries   int // files of all tallies
	// Transactions that precede lost, unless it is 0, may have records that were not seen or were forgotten.
	lost pg.TransactionID

	last    *tally // of the previous heap record
	free    []*tally
	outcome redo.Completion
	buf     []byte
}

// tally is what one transaction or subtransaction has written.
type tally struct {
	xid       pg.TransactionID
	first     pg.LSN
	partial   bool
	temporary int // rows of temporary relations that it inserted into pg_class
	files     []File
	index     map[pg.RelFileLocator]int // into files, if there are many
}

// Resume continues after the record that ends at an LSN. If state is not what State returned there, the transactions that
// are open, which precede nextXID, get partial notes.
func Resume(state []byte, at pg.LSN, nextXID pg.TransactionID, store Store) *Tracker {
	t := &Tracker{store: store, since: at, at: at, open: map[pg.TransactionID]*tally{}, lost: max(nextXID, pg.FirstNormalXID)}
	d := newDecoder(state)
	since, end, lost := d.lsn(), d.lsn(), d.u32()
	open, entries := map[pg.TransactionID]*tally{}, 0
	for range d.length() {
		x := &tally{xid: d.u32(), first: d.lsn(), partial: d.number() != 0, temporary: int(d.number()), files: d.files()}
		open[x.xid], entries = x, entries+len(x.files)
	}
	if d.err != nil || at < since || at > end {
		return t
	}
	t.since = since // the state of a later LSN, as a fork inherits it, still proves that the notes so far are there
	if at == end {
		t.open, t.entries, t.lost = open, entries, lost
	}
	return t
}

// State encodes the tracker for Resume. No record may end between the last one that it saw and the given LSN.
func (t *Tracker) State(at pg.LSN) []byte {
	b := appendNumbers(nil, formatVersion, uint64(t.since), uint64(at), uint64(t.lost), uint64(len(t.open)))
	for _, xid := range slices.Sorted(maps.Keys(t.open)) {
		x := t.open[xid]
		b = appendFiles(appendNumbers(b, uint64(xid), uint64(x.first), bit(x.partial), uint64(x.temporary)), x.files)
	}
	return b
}

// Record counts a record, unless the tracker is already past it.
func (t *Tracker) Record(rec *wal.Record) error {
	previous := t.at
	if rec.End <= previous {
		return nil
	}
	t.at = rec.End
	if rec.End/coverageStep != previous/coverageStep {
		t.buf = appendNumbers(t.buf[:0], formatVersion, uint64(max(t.since, previous-previous%coverageStep)))
		if err := t.store(MetaKind, [2]uint32{CoverageID}, rec.End, t.buf); err != nil {
			return err
		}
	}
	switch rec.Rmgr {
	case wal.RmHeap, wal.RmHeap2:
		if n := redo.RowsOf(rec); n != (redo.RowCounts{}) && rec.XID != 0 {
			t.count(rec, n)
		}
	case wal.RmTransaction:
		if t.outcome.Decode(rec) {
			return t.end(rec, &t.outcome)
		}
	case wal.RmXLOG:
		if oldest := redo.OldestActive(rec); oldest != 0 {
			t.expire(oldest)
		}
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
	x := t.last
	if x == nil || x.xid != rec.XID {
		if x = t.open[rec.XID]; x == nil {
			x = t.begin(rec.XID, rec.Start)
			t.open[rec.XID] = x
		}
		t.last = x
	}
	if file.Rel == pgClass && redo.InsertsTemporary(rec) {
		x.temporary++
	}
	if x.add(file, n) {
		if t.entries++; t.entries > maxEntries {
			t.evict()
		}
	}
}

func (t *Tracker) begin(xid pg.TransactionID, first pg.LSN) *tally {
	var x *tally
	if n := len(t.free); n > 0 {
		x, t.free = t.free[n-1], t.free[:n-1]
	} else {
		x = &tally{}
	}
	*x = tally{xid: xid, first: first, partial: t.isLost(xid), files: x.files[:0]}
	return x
}

// add reports whether the file is new to the tally.
func (x *tally) add(file *pg.RelFileLocator, n redo.RowCounts) bool {
	if f := x.find(file); f != nil {
		f.Inserted = max(0, f.Inserted+n.Inserted)
		f.Updated += n.Updated
		f.Deleted += n.Deleted
		return false
	}
	if len(x.files) >= maxListed {
		x.partial = true
		return false
	}
	n.Inserted = max(0, n.Inserted)
	x.files = append(x.files, File{*file, n})
	return true
}

func (x *tally) find(file *pg.RelFileLocator) *File {
	if len(x.files) <= maxSearched {
		for i := range x.files {
			if f := &x.files[i]; f.Rel == file.Rel && f.DB == file.DB && f.Spc == file.Spc {
				return f
			}
		}
		return nil
	}
	if x.index == nil {
		x.index = map[pg.RelFileLocator]int{}
	}
	for i := len(x.index); i < len(x.files); i++ {
		x.index[x.files[i].RelFileLocator] = i
	}
	if i, ok := x.index[*file]; ok {
		return &x.files[i]
	}
	return nil
}

// remove forgets a tally, and keeps a few small ones for reuse.
func (t *Tracker) remove(x *tally) {
	delete(t.open, x.xid)
	t.entries -= len(x.files)
	t.last = nil
	t.recycle(x)
}

func (t *Tracker) recycle(x *tally) {
	if len(t.free) < 1024 && cap(x.files) <= 2*maxSearched {
		t.free = append(t.free, x)
	}
}

// evict forgets half of the entries: first the tallies with few rows, and of those the oldest. Typically they are
// subtransactions of a loop with an exception handler.
func (t *Tracker) evict() {
	large := func(x *tally) uint64 { return bit(rows(x.files) >= MinRows) }
	for _, x := range slices.SortedFunc(maps.Values(t.open), func(a, b *tally) int {
		return cmp.Or(cmp.Compare(large(a), large(b)), int(int32(a.xid-b.xid)))
	}) {
		if t.entries <= maxEntries/2 {
			return
		}
		if !t.isLost(x.xid) {
			t.lost = max(x.xid+1, pg.FirstNormalXID)
		}
		t.remove(x)
	}
}

// expire forgets the transactions that ended in a crash, without an abort record.
func (t *Tracker) expire(oldestActive pg.TransactionID) {
	for xid, x := range t.open {
		if precedes(xid, oldestActive) {
			t.remove(x)
		}
	}
	if !t.isLost(oldestActive) {
		t.lost = 0
	}
}

// end handles a commit or an abort. A subtransaction that is rolled back has an abort record of its own, and is not
// listed in its parent's commit record.
func (t *Tracker) end(rec *wal.Record, o *redo.Completion) error {
	sum := t.open[o.XID]
	if sum == nil {
		sum = t.begin(o.XID, rec.Start)
	} else {
		delete(t.open, o.XID)
		t.entries -= len(sum.files)
		t.last = nil
	}
	defer t.recycle(sum)
	for _, xid := range o.Subtransactions {
		x := t.open[xid]
		if x == nil {
			sum.partial = sum.partial || t.isLost(xid)
			continue
		}
		sum.first, sum.partial, sum.temporary = min(sum.first, x.first), sum.partial || x.partial, sum.temporary+x.temporary
		for i := range x.files {
			sum.add(&x.files[i].RelFileLocator, x.files[i].RowCounts)
		}
		t.remove(x)
	}
	if !o.Commit {
		return nil
	}
	ddl, written := classify(sum, o)
	if !ddl && !sum.partial && written < MinRows {
		return nil
	}
	n := Note{
		XID: o.XID, Time: o.Time, First: sum.first, Start: rec.Start, DDL: ddl, Files: sum.files,
		Partial: sum.partial || len(o.Relations) > maxListed, Database: o.Database, Relations: o.Relations[:min(len(o.Relations), maxListed)],
	}
	t.buf = n.append(t.buf[:0])
	return t.store(MetaKind, [2]uint32{NotesID}, rec.End, t.buf)
}

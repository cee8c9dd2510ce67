package notable

import (
	"encoding/binary"

	"everpage/wal/pg"
)

// A tracker's state is saved with every batch of WAL, so that must cost no more than what the batch changed. The state
// is therefore a log, which is rewritten once it is mostly obsolete. After formatVersion it has these records:
const (
	logEntry       = 1 + iota // xid, first LSN, partial, and one file with its counts so far
	logRemoval                // xid
	logPosition               // LSN, lost
	logMessage                // xid, LSN, and one message
	logMessagesEnd            // xid
)

// logBytes is how long the log may grow for each entry: about twice what a logEntry takes.
const logBytes = 48

// entryRef is an entry that changed since the last State, unless its tally has ended.
type entryRef struct {
	xid pg.TransactionID
	x   *tally
	i   int
}

// Resume continues after the record that ends at an LSN. If state is not what State returned there, the transactions
// that are open, which precede nextXID, get partial notes.
func Resume(state []byte, at pg.LSN, nextXID pg.TransactionID, store Store) *Tracker {
	t := &Tracker{
		store: store, at: at, summary: summary{after: at},
		messages: map[pg.TransactionID][]Message{}, emptied: map[relationID]pg.TransactionID{},
	}
	d, end := newDecoder(state), pg.LSN(0)
	for len(d.b) > 0 {
		switch d.number() {
		case logEntry:
			xid, first, partial, f := d.u32(), d.lsn(), d.number() != 0, d.file()
			x := t.open.get(xid)
			if x == nil {
				x = &tally{xid: xid, first: first}
				t.open.put(x)
			}
			if i := x.find(&f.RelFileLocator); i >= 0 {
				x.files[i].File = f
			} else {
				x.files = append(x.files, entry{File: f})
				t.entries++
			}
			x.partial = partial
		case logRemoval:
			if x := t.open.get(d.u32()); x != nil {
				t.remove(x)
			}
		case logPosition:
			end, t.lost = d.lsn(), d.u32()
		case logMessage:
			t.keepMessage(d.u32(), d.message(d.lsn()))
		case logMessagesEnd:
			t.takeMessages(d.u32())
		default:
			d.fail()
		}
	}
	if d.err != nil || end != at {
		clear(t.messages)
		t.open, t.messageBytes = openTallies{}, 0
		t.entries, t.lost = 0, max(nextXID, pg.FirstNormalXID)
	}
	return t
}

// State encodes the tracker for Resume. No record may end between the last one that it saw and the given LSN. The
// result shares memory with later ones, and must not be modified.
func (t *Tracker) State(at pg.LSN) []byte {
	if t.log == nil || len(t.log) > logBytes*(t.entries+8)+2*t.messageBytes {
		t.log = appendNumbers(make([]byte, 0, logBytes*(t.entries+10)), formatVersion)
		for _, x := range t.open.all() {
			for i := range x.files {
				t.logEntry(x, i)
			}
		}
		for xid, list := range t.messages {
			for _, m := range list {
				t.logMessage(xid, m)
			}
		}
	}
	for _, c := range t.changed {
		if c.x.xid == c.xid && c.i < len(c.x.files) && c.x.files[c.i].changed {
			t.logEntry(c.x, c.i)
		}
	}
	clear(t.changed)
	t.changed = t.changed[:0]
	t.log = appendNumbers(t.log, logPosition, uint64(at), uint64(t.lost))
	return t.log[:len(t.log):len(t.log)]
}

func (t *Tracker) logEntry(x *tally, i int) {
	t.log = appendFile(appendNumbers(t.log, logEntry, uint64(x.xid), uint64(x.first), bit(x.partial)), &x.files[i].File)
	x.logged, x.files[i].changed = true, false
}

func (t *Tracker) logMessage(xid pg.TransactionID, m Message) {
	if t.log != nil {
		t.log = appendMessages(appendNumbers(t.log, logMessage, uint64(xid), uint64(m.at)), m)
	}
}

func (t *Tracker) logRemoval(x *tally) {
	if x.logged {
		t.log = binary.AppendUvarint(append(t.log, logRemoval), uint64(x.xid))
	}
}

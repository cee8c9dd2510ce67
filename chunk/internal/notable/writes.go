package notable

import (
	"encoding/binary"

	"everpage/redo"
	"everpage/wal/pg"
)

// The IDs of the other objects of MetaKind. All their versions are at the ends of commit records.
var (
	WritesID    = [2]uint32{1} // a Writes for every commit
	MessagesID  = [2]uint32{2} // the messages of every commit that has any
	SummariesID = [2]uint32{3} // a summary for every summaryStep
)

// FileWrites is how one file was written.
type FileWrites struct {
	pg.RelFileLocator
	Kinds uint8 // 1 for insertions, 2 for updates, 4 for deletions
}

// Writes is what is stored of every commit, however small.
type Writes struct {
	First           pg.LSN
	DDL, Partial    bool
	Noted           bool // it also has a Note
	Subtransactions []pg.TransactionID
	Files           []FileWrites
}

// maxSubtransactions is the number of subtransactions beyond which a Writes is partial.
const maxSubtransactions = 1 << 16

// storeWrites encodes flags, the distance to the first record, the differences of successive subtransaction IDs, and the
// signature, which is the list of files.
func (t *Tracker) storeWrites(x *tally, o *redo.Completion, start pg.LSN, ddl, noted bool) error {
	subtransactions := o.Subtransactions[:min(len(o.Subtransactions), maxSubtransactions)]
	flags := bit(ddl) | bit(x.partial || len(o.Subtransactions) > maxSubtransactions)<<1 | bit(noted)<<2
	b, previous := appendNumbers(t.buf[:0], formatVersion, uint64(start-x.first), uint64(len(subtransactions))<<3|flags), o.XID
	for _, xid := range subtransactions {
		b, previous = binary.AppendUvarint(b, uint64(xid-previous)), xid
	}
	signature, last := len(b), pg.RelFileLocator{}
	for i := range x.files {
		f := &x.files[i]
		if kinds := bit(f.Inserted > 0) | bit(f.Updated > 0)<<1 | bit(f.Deleted > 0)<<2; kinds != 0 {
			b = appendFileWrites(b, &last, &f.RelFileLocator, kinds)
		}
	}
	if t.buf = b; !noted {
		t.summary.add(b[signature:], Bucket{1, start, t.at, o.Time, o.Time})
	}
	if err := t.store(MetaKind, WritesID, t.at, b); err != nil || t.at/summaryStep == t.summary.after/summaryStep {
		return err
	}
	t.buf = t.summary.finish(b[:0], t.at)
	return t.store(MetaKind, SummariesID, t.at, t.buf)
}

// newDirectory marks a file whose tablespace and database follow. Otherwise they are those of the preceding file.
const newDirectory = 8

func appendFileWrites(b []byte, last, f *pg.RelFileLocator, kinds uint64) []byte {
	if f.Spc == last.Spc && f.DB == last.DB {
		return binary.AppendUvarint(b, uint64(f.Rel)<<4|kinds)
	}
	last.Spc, last.DB = f.Spc, f.DB
	return appendNumbers(b, uint64(f.Rel)<<4|newDirectory|kinds, uint64(f.Spc), uint64(f.DB))
}

// nextFile replaces f with the file that follows it.
func (d *decoder) nextFile(f *FileWrites) {
	n := d.number()
	if f.Rel, f.Kinds = pg.Oid(n>>4), uint8(n%newDirectory); n&newDirectory != 0 {
		f.Spc, f.DB = d.u32(), d.u32()
	}
}

// Decode reuses w for the value stored with a transaction's commit record, which begins at start.
func (w *Writes) Decode(xid pg.TransactionID, start pg.LSN, value []byte) error {
	d := newDecoder(value)
	first, flags := start-d.lsn(), d.number()
	*w = Writes{first, flags&1 != 0, flags&2 != 0, flags&4 != 0, w.Subtransactions[:0], w.Files[:0]}
	for range min(flags>>3, maxSubtransactions) {
		xid += d.u32()
		w.Subtransactions = append(w.Subtransactions, xid)
	}
	for f := (FileWrites{}); len(d.b) > 0; {
		d.nextFile(&f)
		w.Files = append(w.Files, f)
	}
	return d.err
}

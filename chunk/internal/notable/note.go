// Package notable finds the committed transactions that stand out while WAL is ingested: those with DDL, and those that
// write many rows. Of all commits it records the files that they wrote. See docs/internals/pages.md.
package notable

import (
	"encoding/binary"
	"errors"
	"slices"

	"everpage/redo"
	"everpage/wal/pg"
)

// MinRows is the number of written tuples from which a transaction without DDL gets a note.
const MinRows = 100

// MetaKind is the kind of the metadata object whose versions are the notes, each at the end of its commit record. Its
// ID is 0. Older releases store and copy it without reading it.
const MetaKind redo.MetaKind = 130

// Note describes a committed transaction and the subtransactions that committed with it.
type Note struct {
	XID        pg.TransactionID
	Time       pg.Timestamp
	First      pg.LSN // the start of its first record that wrote a tuple
	Start, End pg.LSN // of its commit record
	DDL        bool
	Partial    bool // some of its records were not counted
	Files      []File
	Database   pg.Oid
	Relations  []pg.Oid // of Database: those whose definitions it may have changed
	Messages   []Message
}

// IsUndo reports whether the transaction has the mark of an undo.
func (n *Note) IsUndo() bool { return slices.ContainsFunc(n.Messages, Message.isMark) }

// File counts the tuples written in one file, which may be that of a catalog or a TOAST table.
type File struct {
	pg.RelFileLocator
	redo.RowCounts
}

// Rows is the number of tuples written in all files.
func (n *Note) Rows() (rows int64) {
	for i := range n.Files {
		rows += n.Files[i].rows()
	}
	return rows
}

func (f *File) rows() int64 { return f.Inserted + f.Updated + f.Deleted }

// formatVersion is the first number of each encoding. All numbers are unsigned varints.
const formatVersion = 1

var errMalformed = errors.New("malformed transaction note")

func appendNumbers(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

func bit(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}

func appendFile(b []byte, f *File) []byte {
	return appendNumbers(b, uint64(f.Spc), uint64(f.DB), uint64(f.Rel), uint64(f.Inserted), uint64(f.Updated), uint64(f.Deleted))
}

func (n *Note) append(b []byte) []byte {
	b = appendNumbers(b, formatVersion, uint64(n.XID), uint64(n.Time), uint64(n.First), uint64(n.Start), bit(n.DDL), bit(n.Partial))
	b = appendNumbers(b, uint64(len(n.Files)))
	for i := range n.Files {
		b = appendFile(b, &n.Files[i])
	}
	b = appendNumbers(b, uint64(n.Database), uint64(len(n.Relations)))
	for _, rel := range n.Relations {
		b = appendNumbers(b, uint64(rel))
	}
	return appendMessages(b, n.Messages...) // older releases ignore them
}

// decoder reads numbers. After a failure it returns zeros.
type decoder struct {
	b   []byte
	err error
}

func newDecoder(b []byte) *decoder {
	if len(b) == 0 || b[0] != formatVersion {
		return &decoder{err: errMalformed}
	}
	return &decoder{b: b[1:]}
}

func (d *decoder) fail() { d.b, d.err = nil, errMalformed }

func (d *decoder) number() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

func (d *decoder) u32() uint32 { return uint32(d.number()) }
func (d *decoder) lsn() pg.LSN { return pg.LSN(d.number()) }

// length reads the length of a list whose items take at least a byte each.
func (d *decoder) length() int {
	n := d.number()
	if n > uint64(len(d.b)) {
		d.fail()
		return 0
	}
	return int(n)
}

func (d *decoder) file() File {
	return File{
		pg.RelFileLocator{Spc: d.u32(), DB: d.u32(), Rel: d.u32()},
		redo.RowCounts{Inserted: int64(d.number()), Updated: int64(d.number()), Deleted: int64(d.number())},
	}
}

// DecodeNote reads the note stored at an LSN.
func DecodeNote(at pg.LSN, value []byte) (_ Note, err error) {
	d := newDecoder(value)
	n := Note{
		XID: d.u32(), Time: pg.Timestamp(d.number()), First: d.lsn(), Start: d.lsn(), End: at,
		DDL: d.number() != 0, Partial: d.number() != 0,
	}
	for range d.length() {
		n.Files = append(n.Files, d.file())
	}
	n.Database = d.u32()
	for range d.length() {
		n.Relations = append(n.Relations, d.u32())
	}
	n.Messages, err = d.messages()
	return n, err
}

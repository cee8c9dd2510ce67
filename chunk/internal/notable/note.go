// Package notable finds the committed transactions that stand out while WAL is ingested: those with DDL, and those that
// write many rows. See docs/internals/change-index.md.
package notable

import (
	"encoding/binary"
	"errors"

	"everpage/redo"
	"everpage/wal/pg"
)

// MinRows is the number of written tuples from which a transaction without DDL gets a note.
const MinRows = 100

// MetaKind is the kind of the two metadata objects whose versions are the notes and their coverage. Older releases store
// and copy them without reading them.
const MetaKind redo.MetaKind = 130

// The IDs of the objects.
const (
	NotesID    = 0 // a version is a Note, at the end of its commit record
	CoverageID = 1 // a version is an LSN: no note is missing between it and the version's own
)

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
}

// File counts the tuples written in one file, which may be that of a catalog or a TOAST table.
type File struct {
	pg.RelFileLocator
	redo.RowCounts
}

// Rows is the number of tuples written in all files.
func (n *Note) Rows() int64 { return rows(n.Files) }

func rows(files []File) (n int64) {
	for i := range files {
		n += files[i].Inserted + files[i].Updated + files[i].Deleted
	}
	return n
}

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

func appendFiles(b []byte, files []File) []byte {
	b = appendNumbers(b, uint64(len(files)))
	for _, f := range files {
		b = appendNumbers(b, uint64(f.Spc), uint64(f.DB), uint64(f.Rel), uint64(f.Inserted), uint64(f.Updated), uint64(f.Deleted))
	}
	return b
}

func (n *Note) append(b []byte) []byte {
	b = appendNumbers(b, formatVersion, uint64(n.XID), uint64(n.Time), uint64(n.First), uint64(n.Start), bit(n.DDL), bit(n.Partial))
	b = appendNumbers(appendFiles(b, n.Files), uint64(n.Database), uint64(len(n.Relations)))
	for _, rel := range n.Relations {
		b = appendNumbers(b, uint64(rel))
	}
	return b
}

// decoder reads numbers. After a failure it returns zeros.
type decoder struct {
	b   []byte
	err error
}

func newDecoder(b []byte) *decoder {
	d := &decoder{b: b}
	if d.number() != formatVersion {
		d.fail()
	}
	return d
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

func (d *decoder) files() (files []File) {
	for range d.length() {
		files = append(files, File{
			pg.RelFileLocator{Spc: d.u32(), DB: d.u32(), Rel: d.u32()},
			redo.RowCounts{Inserted: int64(d.number()), Updated: int64(d.number()), Deleted: int64(d.number())},
		})
	}
	return files
}

// DecodeNote reads the version of NotesID at an LSN.
func DecodeNote(at pg.LSN, value []byte) (Note, error) {
	d := newDecoder(value)
	n := Note{
		XID: d.u32(), Time: pg.Timestamp(d.number()), First: d.lsn(), Start: d.lsn(), End: at,
		DDL: d.number() != 0, Partial: d.number() != 0, Files: d.files(), Database: d.u32(),
	}
	for range d.length() {
		n.Relations = append(n.Relations, d.u32())
	}
	return n, d.err
}

// Range is the records that end in (After, At].
type Range struct{ After, At pg.LSN }

// DecodeCoverage reads the version of CoverageID at an LSN.
func DecodeCoverage(at pg.LSN, value []byte) (Range, error) {
	d := newDecoder(value)
	r := Range{d.lsn(), at}
	return r, d.err
}

// Tail returns the range that a tracker's state covers, from the last version of CoverageID on. It ends at the given LSN
// or earlier, and is empty if the state is.
func Tail(state []byte, at pg.LSN) Range {
	d := newDecoder(state)
	since, end := d.lsn(), min(d.lsn(), at)
	if d.err != nil {
		return Range{}
	}
	return Range{max(since, end-end%coverageStep), end}
}

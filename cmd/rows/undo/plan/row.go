package plan

import (
	"bufio"
	"encoding/binary"
	"io"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file defines a planned row, and how the plan's temporary file stores it.

// Action is what the undo does to a row. The values appear in the temporary tables of package apply.
type Action byte

// The values of Action.
const (
	Insert Action = 'i' // the transactions deleted the row
	Update Action = 'u'
	Delete Action = 'd' // the transactions inserted the row
)

// The bits of Row.Marks.
const (
	MarkDiffers      = 1 << iota // the column has an old value to get back
	MarkWritten                  // another transaction wrote the column; see rowlife.Reversal.WrittenByOthers
	MarkUnrevertible             // a selected write of the column cannot be reverted; see rowlife.Reversal.Unrevertible
	MarkEdited                   // another transaction changed the column's value; see rowlife.Reversal.Edited
)

// Row is one row of a batch.
type Row struct {
	ID       rowchange.RowID
	Action   Action
	Selected bool          // by Options.Tables
	State    rowlife.State // unless it is Pending, the row is in conflict whatever the destination holds
	Fate     rowtrace.Fate // what became of the row after the transactions
	Leaves   [2]pg.Oid     // the tables or partitions that had its new and its old version

	// Its version at Outline.Now.
	TID    heap.TID
	Xmin   pg.TransactionID
	Writer pg.TransactionID // another transaction that wrote it, or 0

	Duplicate rowtrace.Duplicate // of a row that would return to a table without a key

	// The positions between which its old values were in use, counted from the start of the first selected commit.
	// They tell which parent an old reference meant, and which migrations the values have missed.
	ValidFrom, ValidUntil int64

	Marks  []byte   // by column of Batch.Table
	values [][]byte // the old and the new text of each column
}

// leafOfNewVersion returns the table or partition in which the transactions left the row.
func (r *Row) leafOfNewVersion() pg.Oid { return r.Leaves[0] }

// Old returns the text that a column gets back. It is nil for NULL, for column -1, and without MarkDiffers.
func (r *Row) Old(column int) []byte { return elementOrZero(r.values, 2*column) }

// New returns the text that the transactions left in a column. It is nil for NULL, and for column -1.
func (r *Row) New(column int) []byte { return elementOrZero(r.values, 2*column+1) }

// The fields of a row in the file.
const (
	headField = iota // all members of fixed size
	marksField
	valuesField // and the following ones
)

// appendHead encodes headField.
func (r *Row) appendHead(head []byte) []byte {
	head = append(head, byte(r.Action), byteOf(r.Selected), byte(r.State), byte(r.Fate))
	head = binary.LittleEndian.AppendUint32(head, r.Leaves[0])
	head = binary.LittleEndian.AppendUint32(head, r.Leaves[1])
	head = binary.LittleEndian.AppendUint32(head, r.Writer)
	head = binary.LittleEndian.AppendUint64(head, uint64(r.ValidFrom))
	head = binary.LittleEndian.AppendUint64(head, uint64(r.ValidUntil))
	head = appendPlace(head, r.TID, r.Xmin)
	head = binary.LittleEndian.AppendUint32(head, r.ID.Table)
	head = binary.LittleEndian.AppendUint32(head, r.ID.XID)
	head = appendPlace(head, r.ID.TID, r.ID.Xmin)
	head = binary.LittleEndian.AppendUint32(head, r.Duplicate.Inserter)
	return append(head, byteOf(r.Duplicate.Changed))
}

func byteOf(b bool) byte {
	if b {
		return 1
	}
	return 0
}

// parseHead decodes headField.
func (r *Row) parseHead(head []byte) {
	r.Action = Action(head[0])
	r.Selected = head[1] == 1
	r.State = rowlife.State(head[2])
	r.Fate = rowtrace.Fate(head[3])
	r.Leaves[0] = binary.LittleEndian.Uint32(head[4:])
	r.Leaves[1] = binary.LittleEndian.Uint32(head[8:])
	r.Writer = binary.LittleEndian.Uint32(head[12:])
	r.ValidFrom = int64(binary.LittleEndian.Uint64(head[16:]))
	r.ValidUntil = int64(binary.LittleEndian.Uint64(head[24:]))
	r.TID, r.Xmin = parsePlace(head[32:])
	r.ID.Table = binary.LittleEndian.Uint32(head[44:])
	r.ID.XID = binary.LittleEndian.Uint32(head[48:])
	r.ID.TID, r.ID.Xmin = parsePlace(head[52:])
	r.Duplicate.Inserter = binary.LittleEndian.Uint32(head[64:])
	r.Duplicate.Changed = head[68] == 1
}

// RowReader reads the rows of a batch in the order of their numbers, which begin at 1.
type RowReader struct {
	batch  *Batch
	in     *bufio.Reader
	fields [][]byte
	row    Row
}

// Reader returns a new reader at the first row.
func (b *Batch) Reader() *RowReader {
	return &RowReader{batch: b, in: bufio.NewReaderSize(io.NewSectionReader(b.file, b.start, b.end-b.start), 1<<16)}
}

// Next returns the next row, which is valid until the next call. It can be called Batch.Rows times.
func (r *RowReader) Next() (*Row, error) {
	fields, err := spoolfile.ReadRecord(r.in, r.fields[:0])
	if err != nil {
		return nil, err
	}
	r.fields = fields
	r.row.parseHead(fields[headField])
	r.row.Marks = fields[marksField]
	r.row.values = fields[valuesField:]
	// A deleted row is in conflict if others deleted the row that took its key. That is known only once all are in the file.
	r.batch.applyLostReplacements(&r.row)
	return &r.row, nil
}

// appendPlace encodes the TID and xmin of a version in 12 bytes.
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

// elementOrZero returns list[i], or the zero value if there is none.
func elementOrZero[T any](list []T, i int) (value T) {
	if i >= 0 && i < len(list) {
		value = list[i]
	}
	return value
}

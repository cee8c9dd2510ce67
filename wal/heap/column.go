package heap

import (
	"fmt"
)

// Column describes how a column is stored. A dropped column keeps its place, and so needs a Column too.
type Column struct {
	Length int // pg_attribute.attlen: a number of bytes, or Variable
	Align  int // in bytes; see Alignment
}

// Variable is the Length of a column whose values are varlenas.
const Variable = -1

// Alignment converts pg_attribute.attalign to bytes. It returns 0, which Read rejects, for an unknown code.
func Alignment(attalign byte) int {
	switch attalign {
	case 'c':
		return 1
	case 's':
		return 2
	case 'i':
		return 4
	case 'd':
		return 8
	}
	return 0
}

// ColumnCount is the number of columns that the table had when the tuple was written.
func (t Tuple) ColumnCount() int { return int(t.Infomask2() & columnCountMask) }

// Deform splits the tuple into its first len(columns) values, which must fit in values (heap_deform_tuple). Varlenas
// keep their headers. NULL is nil.
//
// Columns from ColumnCount on are nil too, but need not be NULL: they have the default with which they were added
// (pg_attribute.attmissingval), which the caller must supply.
func (t Tuple) Deform(columns []Column, values [][]byte) error {
	data, err := t.Data()
	if err != nil {
		return err
	}
	stored, hasNull, bitmap := t.ColumnCount(), t.Infomask()&HasNull != 0, t[HeaderSize:t.Hoff()]
	if hasNull && 8*len(bitmap) < stored {
		return fmt.Errorf("null bitmap of %d bytes is too short for %d columns", len(bitmap), stored)
	}
	offset := 0
	for i, c := range columns {
		if i >= stored || hasNull && bitmap[i/8]>>(i%8)&1 == 0 {
			values[i] = nil
		} else if values[i], offset, err = c.Read(data, offset); err != nil {
			return fmt.Errorf("column %d: %w", i+1, err)
		}
	}
	return nil
}

// Content returns a stored value that is not NULL without compression and varlena header. fetch is as in Detoast.
func (c Column) Content(v []byte, fetch func(ToastPointer) ([]byte, error)) ([]byte, error) {
	if c.Length != Variable {
		return v, nil
	}
	return Detoast(v, fetch)
}

// External reports whether a stored value that is not NULL is a TOAST pointer.
func (c Column) External(v []byte) bool { return c.Length == Variable && v[0] == headerExternal }

// Read returns a value that is not NULL from a tuple's Data, and the offset of its end. offset is the end of the
// previous value; Read skips the padding.
func (c Column) Read(data []byte, offset int) (value []byte, end int, err error) {
	if c.Align < 1 || c.Length < 1 && c.Length != Variable {
		return nil, 0, fmt.Errorf("unsupported length %d or alignment %d", c.Length, c.Align)
	}
	// A varlena with a one-byte header is not aligned. That header is never zero, and padding always is.
	if c.Length != Variable || offset < len(data) && data[offset] == 0 {
		offset = (offset + c.Align - 1) / c.Align * c.Align
	}
	rest, size := data[min(offset, len(data)):], c.Length
	if size == Variable {
		if size, err = varlenaSize(rest); err != nil {
			return nil, 0, err
		}
	}
	if size > len(rest) {
		return nil, 0, errTruncated
	}
	return rest[:size:size], offset + size, nil
}

// Package page implements the item operations of PostgreSQL's standard page layout (bufpage.c), as redo needs them,
// with results that are byte-identical to PostgreSQL's. Every operation checks what it reads and reports a corrupt page
// as an error; it never panics on a page of 8192 bytes, and allocates nothing.
//
// After an error the page's content is undefined.
package page

import (
	"encoding/binary"
	"errors"
	"fmt"

	"everpage/wal/pg"
)

// Maximum numbers of items on a page.
const (
	MaxHeapTuples  = 291 // MaxHeapTuplesPerPage
	MaxIndexTuples = 408 // MaxIndexTuplesPerPage
)

// Every error of this package wraps one of these.
var (
	ErrHeader = errors.New("corrupt page pointers")
	ErrItem   = errors.New("corrupt line pointer")
	ErrOffset = errors.New("no such item")
	ErrSpace  = errors.New("not enough space on the page")
)

// CheckHeader verifies the page's header pointers, as PageRepairFragmentation does. Each operation in this package
// starts with this check.
func CheckHeader(p pg.Page) error {
	if len(p) != pg.BlockSize {
		return fmt.Errorf("%w: %d bytes, want %d", ErrHeader, len(p), pg.BlockSize)
	}
	lo, up, sp := p.Lower(), p.Upper(), p.Special()
	if lo < pg.PageHeaderSize || lo > up || up > sp || sp > pg.BlockSize || sp&7 != 0 {
		return fmt.Errorf("%w: lower %d, upper %d, special %d", ErrHeader, lo, up, sp)
	}
	return nil
}

// Item reads line pointer off, which must exist.
func Item(p pg.Page, off pg.OffsetNumber) (pg.ItemID, error) {
	if off == 0 || int(off) > p.ItemCount() {
		return 0, fmt.Errorf("%w: offset %d of %d", ErrOffset, off, p.ItemCount())
	}
	return p.Item(off), nil
}

// Tuple returns the storage of line pointer off, which must be in the page's item area. It borrows the page.
func Tuple(p pg.Page, off pg.OffsetNumber) ([]byte, error) {
	id, err := Item(p, off)
	if err != nil {
		return nil, err
	}
	return Storage(p, id)
}

// Storage returns the item that id points to (PageGetItem). It borrows the page.
func Storage(p pg.Page, id pg.ItemID) ([]byte, error) {
	start, end := id.Offset(), id.Offset()+id.Length()
	if id.Length() == 0 || start < int(p.Upper()) || start < pg.PageHeaderSize || end > int(p.Special()) || end > len(p) {
		return nil, fmt.Errorf("%w: offset %d, length %d, upper %d, special %d", ErrItem, start, id.Length(), p.Upper(), p.Special())
	}
	return p[start:end:end], nil
}

// DecodeOffsets appends to dst the packed offset numbers of a record (two bytes each, any alignment). An odd last byte
// is ignored: the caller has checked the length.
func DecodeOffsets(dst []pg.OffsetNumber, raw []byte) []pg.OffsetNumber {
	for ; len(raw) >= 2; raw = raw[2:] {
		dst = append(dst, binary.LittleEndian.Uint16(raw))
	}
	return dst
}

// Package heap reads and writes the tuples of PostgreSQL's heap access method: their headers (htup_details.h), their
// columns and values of variable length (varatt.h). The format is the same in all supported major versions.
//
// The package does no I/O and knows no data types. Results point into the page that they were read from. Damaged input
// causes an error, never a panic.
package heap

import (
	"encoding/binary"
	"fmt"

	"everpage/wal/pg"
)

// Offsets in HeapTupleHeaderData.
const (
	offXmin      = 0
	offXmax      = 4
	offField3    = 8
	offCtid      = 12
	offInfomask2 = 18
	offInfomask  = 20
	offHoff      = 22
)

// HeaderSize is the size of a tuple's header without the null bitmap (SizeofHeapTupleHeader).
const HeaderSize = 23

// Bits of t_infomask.
const (
	HasNull          = 0x0001
	XmaxKeyShareLock = 0x0010
	ComboCid         = 0x0020
	XmaxExclLock     = 0x0040
	XmaxLockOnly     = 0x0080
	XminCommitted    = 0x0100
	XminInvalid      = 0x0200
	XmaxCommitted    = 0x0400
	XmaxInvalid      = 0x0800
	XmaxIsMulti      = 0x1000
	Moved            = 0xC000 // by VACUUM FULL before 9.0

	XminFrozen = XminCommitted | XminInvalid
	LockMask   = XmaxExclLock | XmaxKeyShareLock
	XmaxBits   = XmaxCommitted | XmaxInvalid | XmaxIsMulti | LockMask | XmaxLockOnly
	XactMask   = 0xFFF0 // all bits that concern visibility
)

// Bits of t_infomask2.
const (
	columnCountMask = 0x07FF
	KeysUpdated     = 0x2000
	HotUpdated      = 0x4000
)

// TID is the position of a tuple in its relation (ItemPointerData).
type TID struct {
	Block pg.BlockNumber
	Item  pg.OffsetNumber
}

// TIDSize is the size of a stored TID.
const TIDSize = 6

// Item numbers with a special meaning in t_ctid.
const (
	SpeculativeItem     = 0xFFFE // an INSERT ... ON CONFLICT that is not confirmed (SpecTokenOffsetNumber)
	MovedPartitionsItem = 0xFFFD // an UPDATE moved the row to another partition (MovedPartitionsOffsetNumber)
)

// DecodeTID decodes a stored TID.
func DecodeTID(b [TIDSize]byte) TID {
	le := binary.LittleEndian
	return TID{uint32(le.Uint16(b[:]))<<16 | uint32(le.Uint16(b[2:])), le.Uint16(b[4:])}
}

// String formats a TID as PostgreSQL does: (block,item).
func (t TID) String() string { return fmt.Sprintf("(%d,%d)", t.Block, t.Item) }

// Tuple is a heap tuple, header first. Its methods require at least HeaderSize bytes, which TupleAt guarantees.
type Tuple []byte

// TupleAt returns the tuple that a normal line pointer leads to. Changes to the tuple change the page.
func TupleAt(p pg.Page, item pg.OffsetNumber) (Tuple, error) {
	if len(p) != pg.BlockSize || p.Lower() > pg.BlockSize {
		return nil, fmt.Errorf("invalid header of a page of %d bytes", len(p))
	}
	if item == 0 || int(item) > p.ItemCount() {
		return nil, fmt.Errorf("line pointer %d does not exist: the page has %d", item, p.ItemCount())
	}
	id := p.Item(item)
	if id.Flags() != pg.LPNormal {
		return nil, fmt.Errorf("line pointer %d does not point to a tuple: lp_flags is %d", item, id.Flags())
	}
	start, end := id.Offset(), id.Offset()+id.Length()
	if id.Length() < HeaderSize || start < max(int(p.Upper()), pg.PageHeaderSize) || end > min(int(p.Special()), pg.BlockSize) {
		return nil, fmt.Errorf("corrupt line pointer %d: offset %d, length %d, upper %d, special %d",
			item, start, id.Length(), p.Upper(), p.Special())
	}
	return Tuple(p[start:end:end]), nil
}

// Xmin is the inserting transaction as stored, even if the tuple is frozen.
func (t Tuple) Xmin() pg.TransactionID { return binary.LittleEndian.Uint32(t[offXmin:]) }

// SetXmin sets t_xmin.
func (t Tuple) SetXmin(x pg.TransactionID) { binary.LittleEndian.PutUint32(t[offXmin:], x) }

// Xmax is the deleting, updating or locking transaction, or a multixact if XmaxIsMulti is set.
func (t Tuple) Xmax() pg.TransactionID { return binary.LittleEndian.Uint32(t[offXmax:]) }

// SetXmax sets t_xmax.
func (t Tuple) SetXmax(x pg.TransactionID) { binary.LittleEndian.PutUint32(t[offXmax:], x) }

// Field3 is the command ID (t_cid), or t_xvac if a Moved bit is set.
func (t Tuple) Field3() uint32 { return binary.LittleEndian.Uint32(t[offField3:]) }

// SetField3 sets t_cid or t_xvac.
func (t Tuple) SetField3(v uint32) { binary.LittleEndian.PutUint32(t[offField3:], v) }

// Ctid is the position of the row's next version, or of the tuple itself.
func (t Tuple) Ctid() TID { return DecodeTID([TIDSize]byte(t[offCtid:])) }

// SetCtid sets t_ctid.
func (t Tuple) SetCtid(block pg.BlockNumber, item pg.OffsetNumber) {
	binary.LittleEndian.PutUint16(t[offCtid:], uint16(block>>16))
	binary.LittleEndian.PutUint16(t[offCtid+2:], uint16(block))
	binary.LittleEndian.PutUint16(t[offCtid+4:], item)
}

// Infomask is t_infomask.
func (t Tuple) Infomask() uint16 { return binary.LittleEndian.Uint16(t[offInfomask:]) }

// SetInfomask sets t_infomask.
func (t Tuple) SetInfomask(v uint16) { binary.LittleEndian.PutUint16(t[offInfomask:], v) }

// Infomask2 is t_infomask2.
func (t Tuple) Infomask2() uint16 { return binary.LittleEndian.Uint16(t[offInfomask2:]) }

// SetInfomask2 sets t_infomask2.
func (t Tuple) SetInfomask2(v uint16) { binary.LittleEndian.PutUint16(t[offInfomask2:], v) }

// Hoff is t_hoff, the offset of the data, unchecked.
func (t Tuple) Hoff() uint8 { return t[offHoff] }

// SetHoff sets t_hoff.
func (t Tuple) SetHoff(v uint8) { t[offHoff] = v }

// Data returns what follows the header and the null bitmap.
func (t Tuple) Data() ([]byte, error) {
	hoff := int(t.Hoff())
	if hoff < HeaderSize || hoff > len(t) {
		return nil, fmt.Errorf("invalid t_hoff %d in a tuple of %d bytes", hoff, len(t))
	}
	return t[hoff:], nil
}

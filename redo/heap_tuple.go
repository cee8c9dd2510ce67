package redo

import (
	"encoding/binary"
	"errors"

	"everpage/redo/page"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// setFirstCmax is HeapTupleHeaderSetCmax with FirstCommandId.
func setFirstCmax(t heap.Tuple) {
	t.SetField3(0)
	t.SetInfomask(t.Infomask() &^ heap.ComboCid)
}

// clearUpdate takes an earlier deletion, update or lock off the tuple, as each of them begins with.
func clearUpdate(t heap.Tuple) {
	t.SetInfomask(t.Infomask() &^ (heap.XmaxBits | heap.Moved))
	t.SetInfomask2(t.Infomask2() &^ heap.KeysUpdated)
}

func setHotUpdated(t heap.Tuple, on bool) {
	v := t.Infomask2() &^ heap.HotUpdated
	if on {
		v |= heap.HotUpdated
	}
	t.SetInfomask2(v)
}

// setInfobits sets the bits that a record carries in one byte (fix_infomask_from_infobits).
func setInfobits(t heap.Tuple, infobits uint8) {
	mask := t.Infomask() &^ (heap.XmaxIsMulti | heap.XmaxLockOnly | heap.LockMask)
	mask2 := t.Infomask2() &^ heap.KeysUpdated
	if infobits&0x01 != 0 { // XLHL_XMAX_IS_MULTI
		mask |= heap.XmaxIsMulti
	}
	if infobits&0x02 != 0 { // XLHL_XMAX_LOCK_ONLY
		mask |= heap.XmaxLockOnly
	}
	if infobits&0x04 != 0 { // XLHL_XMAX_EXCL_LOCK
		mask |= heap.XmaxExclLock
	}
	if infobits&0x08 != 0 { // XLHL_XMAX_KEYSHR_LOCK
		mask |= heap.XmaxKeyShareLock
	}
	if infobits&0x10 != 0 { // XLHL_KEYS_UPDATED
		mask2 |= heap.KeysUpdated
	}
	t.SetInfomask(mask)
	t.SetInfomask2(mask2)
}

// heapHeaderSize is the part of a tuple's header that a record carries (SizeOfHeapHeader): infomask2, infomask, hoff.
const heapHeaderSize = 5

var errHeapData = errors.New("block data is too short for a tuple")

// addHeapTuple makes room for a tuple of size bytes at line pointer off and writes its header: xmin, no xmax, ctid to itself, and what header
// (heapHeaderSize bytes) says. The bytes behind the header are left for the caller.
func addHeapTuple(p pg.Page, d *Delta, off pg.OffsetNumber, size int, header []byte) (heap.Tuple, error) {
	if off == 0 {
		return nil, page.ErrOffset
	}
	_, dst, err := page.Reserve(p, size, off, page.Overwrite|page.Heap)
	if err != nil {
		return nil, err
	}
	t := heap.Tuple(dst)
	clear(t[:heap.HeaderSize])
	t.SetXmin(d.XID)
	t.SetCtid(d.Key.Block, off)
	t.SetHoff(header[4])
	t.SetInfomask2(binary.LittleEndian.Uint16(header))
	t.SetInfomask(binary.LittleEndian.Uint16(header[2:]) &^ heap.ComboCid) // HeapTupleHeaderSetCmin
	return t, nil
}

// setPrunable is PageSetPrunable.
func setPrunable(p pg.Page, xid pg.TransactionID) {
	if old := p.PruneXID(); old == 0 || xidPrecedes(xid, old) {
		p.SetPruneXID(xid)
	}
}

func setAllVisible(p pg.Page, on bool) {
	if on {
		p.SetFlags(p.Flags() | pg.PageAllVisible)
	} else {
		p.SetFlags(p.Flags() &^ pg.PageAllVisible)
	}
}

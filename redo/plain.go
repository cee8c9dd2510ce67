package redo

import (
	"everpage/wal"
	"everpage/wal/pg"
)

// Plain is a fast alternative to Extract for the most frequent records. A plain record makes a delta of the one page
// that it names, and changes nothing else but the next transaction id (ControlState.RedoHeader). That delta is of
// KindDelta, and main is its main data. For all other records ok is false.
func Plain(rec *wal.Record) (main []byte, ok bool) {
	if len(rec.Blocks) != 1 || refused(rec) != nil {
		return nil, false
	}
	if b := &rec.Blocks[0]; b.ID != 0 || b.HasImage && b.Image.Apply || b.WillInit || b.Fork != pg.MainFork || b.Spc == 0 || b.PageKey.Block == pg.InvalidBlock {
		return nil, false
	}
	var form plainForm
	switch op := rec.Op(); {
	case rec.Rmgr == wal.RmHeap:
		form = plainHeap[op>>4]
	case rec.Rmgr == wal.RmHeap2 && op == heap2Prune && rec.Major >= 19:
		form = plainForm{heapPruneSize, 1, vmBits}
	case rec.Rmgr == wal.RmHeap2 && op == heap2Prune, rec.Rmgr == wal.RmBtree && op == btreeInsertLeaf:
		return rec.Main, true
	}
	if form.size == 0 || len(rec.Main) < int(form.size) || rec.Main[form.flagsAt]&form.vmFlags != 0 {
		return nil, false
	}
	return rec.Main[:form.size], true
}

// plainForm describes a heap record's main data: how many bytes redo reads, and the flags by which the record changes the visibility map, too.
type plainForm struct{ size, flagsAt, vmFlags uint8 }

var plainHeap = [16]plainForm{
	heapInsert >> 4:    {heapInsertSize, 2, insertAllVisibleCleared},
	heapDelete >> 4:    {heapDeleteSize, 7, deleteAllVisibleCleared},
	heapUpdate >> 4:    {heapUpdateSize, 7, updateOldAllVisibleCleared | updateNewAllVisibleCleared},
	heapHotUpdate >> 4: {heapUpdateSize, 7, updateOldAllVisibleCleared | updateNewAllVisibleCleared},
	heapLock >> 4:      {heapLockSize, 7, lockAllFrozenCleared},
}

// AppendPlain appends the encoded delta of a plain record.
func AppendPlain(dst []byte, rec *wal.Record, main []byte) []byte {
	if rec.XID == 0 || len(main) == 0 || len(main) >= 0x80 {
		return AppendDelta(dst, &Delta{Rmgr: rec.Rmgr, Info: rec.Info, XID: rec.XID, Main: main, Data: rec.Blocks[0].Data})
	}
	x := rec.XID
	dst = append(dst, 0, uint8(rec.Rmgr), rec.Info, deltaXID|deltaMain, uint8(x), uint8(x>>8), uint8(x>>16), uint8(x>>24), uint8(len(main)))
	return append(append(dst, main...), rec.Blocks[0].Data...)
}

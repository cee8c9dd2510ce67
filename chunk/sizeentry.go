package chunk

import (
	"encoding/binary"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file defines and encodes size entries. They are plain values and need no lock.

// The operation of a size entry is stored as its value's kind. The numbers are part of the store's format.
const (
	sizeGrow     = 1 // also a fork's first appearance
	sizeCreate   = 2
	sizeTruncate = 3
	sizeDrop     = 4
	sizeCopy     = 5 // a database copy: the fork equals source as of just before this LSN
	sizeAbsent   = 6 // WAL referred to a fork that does not exist
	sizeLost     = 7 // a record that redo could not handle changed the size, so it is unknown which pages remain
)

// sizeEntry is one version of a fork's size.
//
// Shrinks (truncate, drop, copy, lost) form a linked list: each entry links to the latest shrink before it. A shrink
// that leaves at most b blocks permanently cuts off the versions of block b at or below its LSN, even if the fork grows
// again.
type sizeEntry struct {
	lsn     pg.LSN
	op      uint8
	exists  bool
	inexact bool // blocks is only an upper bound, because of an earlier sizeLost
	blocks  uint32
	left    uint32 // for a shrink: the first block that is cut off
	link    pg.LSN // the latest shrink before this entry; 0 if none
	source  pg.RelFileLocator
}

const sizeBody = 1 + 4 + 4 + 8 + 12

func (e *sizeEntry) shrinks() bool {
	return e.op == sizeTruncate || e.op == sizeDrop || e.op == sizeCopy || e.op == sizeLost
}

// lastShrink returns the LSN of the latest shrink at or before the entry, or 0.
func (e *sizeEntry) lastShrink() pg.LSN {
	if e.shrinks() {
		return e.lsn
	}
	return e.link
}

func (e *sizeEntry) put(b []byte) {
	b[0] = 0
	if e.exists {
		b[0] = 1
	}
	if e.inexact {
		b[0] |= 2
	}
	binary.LittleEndian.PutUint32(b[1:], e.blocks)
	binary.LittleEndian.PutUint32(b[5:], e.left)
	binary.LittleEndian.PutUint64(b[9:], uint64(e.link))
	binary.LittleEndian.PutUint32(b[17:], e.source.Spc)
	binary.LittleEndian.PutUint32(b[21:], e.source.DB)
	binary.LittleEndian.PutUint32(b[25:], e.source.Rel)
}

func getSize(lsn pg.LSN, v []byte) (e sizeEntry, err error) {
	b := format.Body(v)
	if len(b) != sizeBody || v[0] < sizeGrow || v[0] > sizeLost || b[0] > 3 {
		return e, format.ErrShape
	}
	return sizeEntry{
		lsn:     lsn,
		op:      v[0],
		exists:  b[0]&1 != 0,
		inexact: b[0]&2 != 0,
		blocks:  binary.LittleEndian.Uint32(b[1:]),
		left:    binary.LittleEndian.Uint32(b[5:]),
		link:    pg.LSN(binary.LittleEndian.Uint64(b[9:])),
		source:  pg.RelFileLocator{Spc: binary.LittleEndian.Uint32(b[17:]), DB: binary.LittleEndian.Uint32(b[21:]), Rel: binary.LittleEndian.Uint32(b[25:])},
	}, nil
}

// forkOf returns the fork that contains a page, and its block number there. Each SLRU segment is a fork of its own:
// tablespace 0, database = the SLRU, relation = the segment.
func forkOf(k pg.PageKey) (pg.RelFork, uint32) {
	if k.Spc == 0 {
		f := pg.RelFork{DB: k.DB, Rel: k.Block / pg.SLRUPagesPerSegment}
		return f, k.Block % pg.SLRUPagesPerSegment
	}
	return k.RelFork, k.Block
}

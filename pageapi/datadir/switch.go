package datadir

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"everpage/wal"
	"everpage/wal/pg"
)

// checkTail refuses WAL that does not lead to an LSN.
func checkTail(w *wal.Tail, at pg.LSN, segment uint64) error {
	if w.Last == 0 || w.Last >= w.End || w.End > at || w.End%8 != 0 || uint64(len(w.Data)) != uint64(w.End)%segment {
		return fmt.Errorf("%d bytes of WAL for a record from %s to %s do not reach %s", len(w.Data), w.Last, w.End, at)
	}
	return nil
}

// Sizes and values of the WAL that is crafted (xlogrecord.h, xlog_internal.h).
const (
	walLongHeaderBit = 2   // XLP_LONG_HEADER
	walMainDataShort = 255 // XLR_BLOCK_ID_DATA_SHORT
)

// switchTo makes the WAL in which c's timeline leaves its parent at w.End, up to a shutdown checkpoint (XLogInitNewTimeline,
// CreateCheckPoint). It begins with the segment that starts at from. c gets the checkpoint's place.
func switchTo(c *pg.ControlFile, w wal.Tail) (from pg.LSN, data []byte) {
	const room = 512 // for a page header and the checkpoint, so that data is copied once
	from, data = w.End-pg.LSN(len(w.Data)), append(make([]byte, 0, len(w.Data)+room), w.Data...)
	c.CheckPoint = wal.SegmentSize(c.WALSegmentSize).SkipHeader(w.End)
	c.Copy.Redo = c.CheckPoint
	for rest := checkPointRecord(c, w.Last); len(rest) > 0; {
		at := from + pg.LSN(len(data))
		if at%pg.BlockSize == 0 {
			data = appendPageHeader(data, c, at, at > w.End, len(rest))
			at = from + pg.LSN(len(data))
		}
		n := min(len(rest), int(pg.BlockSize-at%pg.BlockSize))
		data, rest = append(data, rest[:n]...), rest[n:]
	}
	return from, data
}

// appendPageHeader begins a page (AdvanceXLInsertBuffer). rest counts the bytes that are left of a record that an earlier page began with.
func appendPageHeader(b []byte, c *pg.ControlFile, at pg.LSN, continues bool, rest int) []byte {
	le := binary.LittleEndian
	h := make([]byte, wal.SegmentSize(c.WALSegmentSize).HeaderSize(at))
	info := uint16(0)
	if continues {
		info |= wal.PageFirstIsContrecord
		le.PutUint32(h[16:], uint32(rest))
	}
	if len(h) == wal.LongPageHeaderSize {
		info |= walLongHeaderBit
		le.PutUint64(h[24:], c.SystemID)
		le.PutUint32(h[32:], c.WALSegmentSize)
		le.PutUint32(h[36:], pg.BlockSize)
	}
	le.PutUint16(h[0:], c.Major.PageMagic())
	le.PutUint16(h[2:], info)
	le.PutUint32(h[4:], c.Copy.Timeline)
	le.PutUint64(h[8:], uint64(at))
	return append(b, h...)
}

// checkPointRecord is a shutdown checkpoint: xl_xid, xl_info and xl_rmid are all 0.
func checkPointRecord(c *pg.ControlFile, previous pg.LSN) []byte {
	le := binary.LittleEndian
	size := c.Major.CheckPointSize()
	r := make([]byte, wal.RecordHeaderSize+2+size)
	le.PutUint32(r[0:], uint32(len(r)))
	le.PutUint64(r[8:], uint64(previous))
	r[wal.RecordHeaderSize] = walMainDataShort
	r[wal.RecordHeaderSize+1] = uint8(size)
	copy(r[wal.RecordHeaderSize+2:], c.Copy.Encode(c.Major))
	crc := crc32.Checksum(r[wal.RecordHeaderSize:], castagnoli)
	crc = crc32.Update(crc, castagnoli, r[:wal.RecordHeaderSize-4])
	le.PutUint32(r[wal.RecordHeaderSize-4:], crc)
	return r
}

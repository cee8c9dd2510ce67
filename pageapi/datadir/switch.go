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

	xlogCheckpointShutdown = 0x00
	xlogEndOfRecovery      = 0x90
)

// switchTo makes the WAL in which c's timeline leaves its parent at w.End, up to a shutdown checkpoint (XLogInitNewTimeline,
// CreateCheckPoint). It begins with the segment that starts at from. c gets the checkpoint's place.
//
// With prepared transactions, the switch is a record of its own, as after a promotion. A hot standby reads their records when it
// replays a shutdown checkpoint, from the timeline of the record before that. It need not have the parent's last segment.
func switchTo(c *pg.ControlFile, w wal.Tail, hasPrepared bool) (from pg.LSN, data []byte) {
	const room = 512 // for a page header and the records, so that data is copied once
	from, data = w.End-pg.LSN(len(w.Data)), append(make([]byte, 0, len(w.Data)+room), w.Data...)
	size := wal.SegmentSize(c.WALSegmentSize)
	previous := w.Last
	if hasPrepared {
		data = appendRecord(data, from, c, record(xlogEndOfRecovery, previous, endOfRecovery(c)))
		data = append(data, make([]byte, -len(data)&7)...) // MAXALIGN
		previous = size.SkipHeader(w.End)
		c.Copy.PrevTimeline = c.Copy.Timeline
	}
	c.CheckPoint = size.SkipHeader(from + pg.LSN(len(data)))
	c.Copy.Redo = c.CheckPoint
	return from, appendRecord(data, from, c, record(xlogCheckpointShutdown, previous, c.Copy.Encode(c.Major)))
}

// appendRecord adds a record to the WAL that begins at from.
func appendRecord(data []byte, from pg.LSN, c *pg.ControlFile, whole []byte) []byte {
	for rest := whole; len(rest) > 0; {
		at := from + pg.LSN(len(data))
		if at%pg.BlockSize == 0 {
			data = appendPageHeader(data, c, at, len(rest) < len(whole), len(rest))
			at = from + pg.LSN(len(data))
		}
		n := min(len(rest), int(pg.BlockSize-at%pg.BlockSize))
		data, rest = append(data, rest[:n]...), rest[n:]
	}
	return data
}

// endOfRecovery returns an xl_end_of_recovery.
func endOfRecovery(c *pg.ControlFile) []byte {
	const postgresEpoch = 946_684_800 // in Unix time
	le := binary.LittleEndian
	body := le.AppendUint64(nil, uint64(c.Time-postgresEpoch)*1_000_000)
	body = le.AppendUint32(body, c.Copy.Timeline)
	body = le.AppendUint32(body, c.Copy.PrevTimeline)
	if c.Major >= 17 {
		body = le.AppendUint64(body, uint64(c.WALLevel)) // with its padding
	}
	return body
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

// record returns one of the resource manager XLOG, whose ID is 0.
func record(info uint8, previous pg.LSN, body []byte) []byte {
	le := binary.LittleEndian
	r := make([]byte, wal.RecordHeaderSize, wal.RecordHeaderSize+2+len(body))
	r = append(r, walMainDataShort, uint8(len(body)))
	r = append(r, body...)
	le.PutUint32(r[0:], uint32(len(r)))
	le.PutUint64(r[8:], uint64(previous))
	r[16] = info
	crc := crc32.Checksum(r[wal.RecordHeaderSize:], castagnoli)
	crc = crc32.Update(crc, castagnoli, r[:wal.RecordHeaderSize-4])
	le.PutUint32(r[wal.RecordHeaderSize-4:], crc)
	return r
}

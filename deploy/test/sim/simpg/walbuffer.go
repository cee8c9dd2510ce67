package simpg

import (
	"encoding/binary"

	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// This file lays records out in pages and segments.

// position is a place between two records.
type position struct {
	end      pg.LSN // of the record before it
	previous pg.LSN // the start of that record
}

// walBuffer is the WAL of a server's history. That of an earlier timeline is a prefix of it.
type walBuffer struct {
	position
	systemID uint64
	history  wal.History
	segments map[uint64][]byte // by number, without the zeros after a segment switch
}

// next returns the LSN at which the next record will start.
func (w *walBuffer) next() pg.LSN {
	switch {
	case segmentSize.Offset(w.end) == 0:
		return w.end + wal.LongPageHeaderSize
	case w.end%pg.BlockSize == 0:
		return w.end + wal.ShortPageHeaderSize
	}
	return w.end
}

// add appends a record that has only main data.
func (w *walBuffer) add(rmgr wal.Rmgr, info uint8, main []byte) {
	w.addRaw(waltest.Encode(major, 0, &wal.Record{Rmgr: rmgr, Info: info, Main: main}))
}

// addRaw sets the back link and the CRC of a record, and appends it.
func (w *walBuffer) addRaw(raw []byte) {
	const previousOffset = 8 // of xl_prev
	binary.LittleEndian.PutUint64(raw[previousOffset:], uint64(w.previous))
	waltest.Seal(raw)
	w.previous = w.next()
	if w.end%pg.BlockSize == 0 {
		w.beginPage(0)
	}
	for {
		n := min(len(raw), int(pg.BlockSize-w.end%pg.BlockSize))
		w.write(raw[:n])
		raw = raw[n:]
		if len(raw) == 0 {
			break
		}
		w.beginPage(len(raw))
	}
	w.write(make([]byte, pg.MaxAlign(w.end)-w.end))
}

// beginPage writes a page header. remaining is what is left of a record that began before it.
func (w *walBuffer) beginPage(remaining int) {
	header := wal.PageHeader{
		Magic: major.PageMagic(), Timeline: w.history.Timeline, Address: w.end, Remaining: uint32(remaining),
		SystemID: w.systemID, SegmentSize: segmentSize, BlockSize: pg.BlockSize,
	}
	if remaining > 0 {
		header.Info |= wal.PageFirstIsContrecord
	}
	if segmentSize.Offset(w.end) == 0 {
		header.Info |= wal.PageLongHeader
	}
	w.write(header.Append(nil))
}

// write puts bytes at the end, within one page. It discards what a lost tail has left in the segment.
func (w *walBuffer) write(b []byte) {
	number := segmentSize.Number(w.end)
	kept := w.segments[number][:segmentSize.Offset(w.end)]
	w.segments[number] = append(kept, b...)
	w.end += pg.LSN(len(b))
}

// read returns a copy of a range within one segment.
func (w *walBuffer) read(from, to pg.LSN) []byte {
	data := make([]byte, to-from)
	segment := w.segments[segmentSize.Number(from)]
	if offset := int(segmentSize.Offset(from)); offset < len(segment) {
		copy(data, segment[offset:])
	}
	return data
}

// segmentEnd returns the end of the segment that contains an LSN.
func segmentEnd(lsn pg.LSN) pg.LSN {
	return segmentSize.Start(segmentSize.Number(lsn) + 1)
}

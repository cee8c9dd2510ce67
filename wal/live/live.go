// Package live reads the pg_wal of a running primary without seeing its writes, and finds the end of its complete records.
//
// It relies on three facts of PostgreSQL's xlog.c:
//
//   - Pages are written in order, and none is written while a segment is flushed (WALWriteLock).
//   - Only the last written page changes again.
//   - A record that begins before that page has its final bytes in it, because a write waits for all insertions before its
//     end, and an insertion reports progress only at its start and at page boundaries (WaitXLogInsertionsToFinish).
//
// So an invalid record is an unfinished insertion if it begins in the last written page, and damage anywhere else.
package live

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"everpage/wal"
	"everpage/wal/pg"
)

// Options describes the WAL of one timeline.
type Options struct {
	Dir         *os.Root // pg_wal
	SegmentSize wal.SegmentSize
	Major       pg.Major
	SystemID    uint64
	History     wal.History
	Start       pg.LSN // of a record, such as the last checkpoint
}

// Log is the WAL of one timeline. It is safe for concurrent use.
type Log struct {
	*segments
	magic uint16

	end     atomic.Uint64 // of the last complete record
	padding atomic.Uint64 // end of the last XLOG_SWITCH, after which its segment counts as zeros

	mu      sync.Mutex // guards the following
	reader  *wal.Reader
	window  window
	written pg.LSN // end of the last page that is known to be written
}

// Open returns a Log that has not read anything yet.
func Open(o Options) (*Log, error) {
	l := &Log{segments: &segments{dir: o.Dir, size: o.SegmentSize, timeline: o.History.Timeline}, magic: o.Major.PageMagic()}
	l.window.segments = l.segments
	var err error
	l.reader, err = wal.NewReader(&l.window, wal.ReaderOptions{
		SegmentSize: o.SegmentSize, Major: o.Major, SystemID: o.SystemID, History: &o.History, Growing: true, SwitchNeedsNoPadding: true,
	})
	if err != nil {
		return nil, err
	}
	l.end.Store(uint64(o.Start))
	l.written = pageOf(o.Start)
	l.rewind()
	return l, nil
}

func pageOf(at pg.LSN) pg.LSN { return at - at%pg.BlockSize }

// End returns the end of the complete records that were found so far.
func (l *Log) End() pg.LSN { return pg.LSN(l.end.Load()) }

// Flush is called while the server syncs a segment. It returns the end of all complete records, or fails if that is uncertain.
func (l *Log) Flush(segment uint64) (pg.LSN, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.findWritten(segment); err != nil {
		return 0, err
	}
	if start := l.size.Start(segment); l.written <= start && l.End() <= start {
		return 0, &wal.CorruptError{LSN: start, Reason: "the segment is flushed, but none of its pages is written"}
	}
	err := l.parse(l.written)
	lastPage := l.written - pg.BlockSize
	beginsInLastPage := l.End() >= lastPage
	if err != nil || beginsInLastPage { // the reader may hold bytes that are not final
		l.rewind()
	}
	corrupt, isInvalid := errors.AsType[*wal.CorruptError](err)
	isUnfinished := isInvalid && beginsInLastPage && corrupt.LSN != lastPage // a page header is never unfinished
	if err != nil && !isUnfinished {
		return 0, err
	}
	return l.End(), nil
}

// FlushAll is Flush for all segments from the current one on. No server may be writing.
func (l *Log) FlushAll() (pg.LSN, error) {
	for segment := l.size.Number(l.End()); l.isBegun(segment); segment++ {
		if _, err := l.Flush(segment); err != nil {
			return 0, err
		}
	}
	return l.End(), nil
}

func (l *Log) isBegun(segment uint64) bool {
	state, err := l.stateOf(l.size.Start(segment))
	return !errors.Is(err, os.ErrNotExist) && (err != nil || state != unused)
}

// Advance reads the pages that the server has finished since the last call, and returns End. The server may be writing. A
// failure is left to the next Flush.
func (l *Log) Advance() pg.LSN {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.written
	for l.written = max(l.written, pageOf(l.End())); ; l.written += pg.BlockSize {
		if state, err := l.stateOf(l.written); err != nil || state != written {
			break
		}
	}
	if l.written > before && l.parse(l.written-pg.BlockSize) != nil {
		l.rewind()
	}
	return l.End()
}

// findWritten moves l.written past the last written page of a segment. It looks at every page outside the holes of the
// file, so that a run of lost pages is not taken for the end of the WAL.
func (l *Log) findWritten(segment uint64) error {
	end := l.size.Start(segment + 1)
	for page := max(l.written, pageOf(l.End()), l.size.Start(segment)); page < end; page += pg.BlockSize {
		data, err := l.nextData(page)
		if err != nil {
			return err
		}
		page = pageOf(data)
		if page >= end {
			return nil
		}
		state, err := l.stateOf(page)
		if err != nil {
			return err
		}
		switch state {
		case written:
			l.written = page + pg.BlockSize
		case damaged:
			return &wal.CorruptError{LSN: page, Reason: "the page header is neither current, nor that of an unused page"}
		}
	}
	return nil
}

// pageState is what the header of a page shows.
type pageState int

const (
	unused  pageState = iota // zeros, or a page of a recycled segment
	written                  // it has its own address
	damaged
)

func (l *Log) stateOf(page pg.LSN) (pageState, error) {
	var b [wal.LongPageHeaderSize]byte
	if _, err := l.readAt(b[:], page); err != nil {
		return damaged, err
	}
	h, err := wal.ParsePageHeader(b[:])
	switch {
	case err != nil:
		return damaged, err
	case h == wal.PageHeader{}:
		return unused, nil
	case h.Magic != l.magic:
		return damaged, nil
	case h.Address == page:
		return written, nil
	case h.Address < page && l.size.Offset(h.Address) == l.size.Offset(page):
		return unused, nil
	}
	return damaged, nil
}

// parse moves End past the records that are complete before an LSN.
func (l *Log) parse(limit pg.LSN) error {
	l.window.limit = limit
	for {
		rec, err := l.reader.Next()
		if errors.Is(err, wal.ErrMore) {
			return nil
		}
		if err != nil {
			return err
		}
		if rec.Rmgr == wal.RmXLOG {
			if err := l.noteControlRecord(rec); err != nil {
				return err
			}
		}
		l.end.Store(uint64(rec.End))
	}
}

// From pg_control.h and xlog_internal.h.
const (
	opSwitch          = 0x40 // XLOG_SWITCH
	opParameterChange = 0x60 // XLOG_PARAMETER_CHANGE
	offWALLevel       = 20   // in xl_parameter_change
	walLevelMinimal   = 0
)

// ErrMinimal refuses the WAL of a server that syncs new relations instead of logging them.
var ErrMinimal = errors.New("the server runs with wal_level = minimal, so its WAL does not have all changes")

func (l *Log) noteControlRecord(rec *wal.Record) error {
	switch rec.Op() {
	case opSwitch:
		end := rec.Start + wal.RecordHeaderSize
		if pageOf(end-1) != pageOf(rec.Start) {
			end += pg.LSN(l.size.HeaderSize(pageOf(end - 1)))
		}
		l.padding.Store(uint64(end))
	case opParameterChange:
		if len(rec.Main) >= offWALLevel+4 && binary.LittleEndian.Uint32(rec.Main[offWALLevel:]) == walLevelMinimal {
			return ErrMinimal
		}
	}
	return nil
}

// rewind makes the reader forget all that it has read after End.
func (l *Log) rewind() {
	l.window.first = pageOf(l.End())
	l.reader.Seek(l.End())
}

// window is the part of the segments that the reader sees.
type window struct {
	segments     *segments
	first, limit pg.LSN
}

// ReadWAL implements wal.Source.
func (w *window) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at < w.first || at >= w.limit {
		return 0, wal.ErrMore
	}
	return w.segments.readAt(p[:min(pg.LSN(len(p)), w.limit-at)], at)
}

// ReadWAL implements wal.Source for the WAL before End. It fails with os.ErrNotExist if the segment was removed.
func (l *Log) ReadWAL(p []byte, at pg.LSN) (int, error) {
	end := l.End()
	if at >= end {
		return 0, wal.ErrMore
	}
	n, err := l.readAt(p[:min(pg.LSN(len(p)), end-at)], at)
	if err != nil {
		return 0, fmt.Errorf("could not read WAL at %s: %w", at, err)
	}
	// The server may not have written the zeros after a switch yet.
	if padding := pg.LSN(l.padding.Load()); padding != 0 && l.size.Floor(padding-1) == l.size.Floor(at) {
		clear(p[min(max(padding, at)-at, pg.LSN(n)):n])
	}
	return n, nil
}

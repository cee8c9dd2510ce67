package wal

import (
	"fmt"
	"strconv"
	"strings"

	"everpage/wal/pg"
)

// Bounds of wal_segment_size, bytes.
const (
	MinSegmentSize     = 1 << 20
	MaxSegmentSize     = 1 << 30
	DefaultSegmentSize = 16 << 20
)

// SegmentSize is a cluster's wal_segment_size in bytes.
type SegmentSize uint32

// Valid reports whether a server can have this segment size: a power of 2 from 1 MB to 1 GB.
func (s SegmentSize) Valid() bool {
	return s >= MinSegmentSize && s <= MaxSegmentSize && s&(s-1) == 0
}

// Number returns the number of the segment that holds lsn.
func (s SegmentSize) Number(lsn pg.LSN) uint64 { return uint64(lsn) / uint64(s) }

// Start returns the first LSN of a segment.
func (s SegmentSize) Start(segno uint64) pg.LSN { return pg.LSN(segno * uint64(s)) }

// Offset returns lsn's byte offset in its segment.
func (s SegmentSize) Offset(lsn pg.LSN) uint32 { return uint32(uint64(lsn) % uint64(s)) }

// Floor returns the start of the segment that holds lsn.
func (s SegmentSize) Floor(lsn pg.LSN) pg.LSN { return lsn - pg.LSN(s.Offset(lsn)) }

// perXlogID is the number of segments in 4 GB of WAL (XLogSegmentsPerXLogId).
func (s SegmentSize) perXlogID() uint64 { return (1 << 32) / uint64(s) }

// Segment names one WAL segment file.
type Segment struct {
	Timeline pg.TimelineID
	Number   uint64
	Partial  bool // the name ends in .partial: the last segment of an ended timeline, or one being received
}

// Name returns the segment's file name (XLogFileName).
func (g Segment) Name(size SegmentSize) string {
	n := fmt.Sprintf("%08X%08X%08X", g.Timeline, g.Number/size.perXlogID(), g.Number%size.perXlogID())
	if g.Partial {
		n += ".partial"
	}
	return n
}

// ParseSegmentName reads a segment's file name, with or without .partial. Any other file name is an error.
func ParseSegmentName(name string, size SegmentSize) (Segment, error) {
	if !size.Valid() {
		return Segment{}, fmt.Errorf("WAL segment size %d is not a power of 2 from 1 MB to 1 GB", size)
	}
	base, partial := strings.CutSuffix(name, ".partial")
	if !IsSegmentName(base) {
		return Segment{}, fmt.Errorf("%q is not the name of a WAL segment: expected 24 hexadecimal digits", name)
	}
	low := uint64(hex8(base[16:24]))
	if low >= size.perXlogID() {
		return Segment{}, fmt.Errorf("%q is not the name of a WAL segment of %d bytes: its last part must be at most %X", name, size, size.perXlogID()-1)
	}
	g := Segment{Timeline: hex8(base[:8]), Number: uint64(hex8(base[8:16]))*size.perXlogID() + low, Partial: partial}
	if g.Timeline == 0 {
		return Segment{}, fmt.Errorf("%q is not the name of a WAL segment: timeline 0", name)
	}
	return g, nil
}

// IsSegmentName reports whether a file name has the form of a segment's: 24 upper-case hexadecimal digits (IsXLogFileName).
func IsSegmentName(s string) bool { return len(s) == 24 && isHex(s) }

func isHex(s string) bool { return strings.Trim(s, "0123456789ABCDEF") == "" }

// hex8 reads eight hexadecimal digits that isHex has accepted.
func hex8(s string) uint32 {
	v, _ := strconv.ParseUint(s, 16, 32)
	return uint32(v)
}

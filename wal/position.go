package wal

import "everpage/wal/pg"

// A position stands for the state after all records that end at or before it. No record ends within a page header, so
// the start of a WAL page and all positions up to the end of its header stand for the same state.
//
// Both ends of the header are in use. A timeline forks, a layer ends and a recovery resumes at the end of a record, which
// may be the start of a page. A server that has just begun that page reports the end of the header, and so a lineage is
// readable up to there. Targets, kept points, leases and the bases of mounts come from that. Compare a position of the
// second kind with one of the first only through the functions of this file.

// HeaderSize returns the size of the header of the page that holds lsn.
func (s SegmentSize) HeaderSize(lsn pg.LSN) int {
	if s != 0 && s.Offset(lsn) < pg.BlockSize {
		return LongPageHeaderSize
	}
	return ShortPageHeaderSize
}

// SkipHeader returns the end of the header if lsn is the start of a page, and otherwise lsn.
func (s SegmentSize) SkipHeader(lsn pg.LSN) pg.LSN {
	if lsn%pg.BlockSize != 0 {
		return lsn
	}
	return lsn + pg.LSN(s.HeaderSize(lsn))
}

// BeforeHeader returns the start of the page if lsn is within or at the end of its header, and otherwise lsn.
func (s SegmentSize) BeforeHeader(lsn pg.LSN) pg.LSN {
	offset := lsn % pg.BlockSize
	if offset > pg.LSN(s.HeaderSize(lsn)) {
		return lsn
	}
	return lsn - offset
}

// Reaches reports whether WAL whose last record ends at end has the state at a position. It needs no segment size,
// because a short header and the smallest record are larger than a long header.
func Reaches(end, position pg.LSN) bool {
	if end != 0 && end%pg.BlockSize == 0 {
		end += LongPageHeaderSize
	}
	return end >= position
}

// TimelineOfState returns the oldest timeline that has the state at a position. For that of a switch, this is the parent.
func (h History) TimelineOfState(position pg.LSN, size SegmentSize) pg.TimelineID {
	end := size.BeforeHeader(position)
	return h.TimelineAt(max(end, 1) - 1)
}

package follow

import (
	"everpage/wal"
	"everpage/wal/pg"
)

// holdPosition returns the LSN to which the hold slot may advance once the archive reaches end, or 0 if it must stay.
//
// A recovered cluster streams from the end of the archive's last complete record. A whole segment usually ends within a
// record, so the primary must retain the segment in which that record starts. durable is a record's end in src.
func holdPosition(src wal.Source, size wal.SegmentSize, durable, end pg.LSN) pg.LSN {
	if size.Offset(end) != 0 || end == durable { // a piece of a segment ends with a record
		return end
	}
	first := make([]byte, wal.LongPageHeaderSize)
	if err := readFull(src, first, size.Floor(end-1)); err != nil {
		return 0 // another node has archived the segment
	}
	header, err := wal.ParsePageHeader(first)
	if err != nil {
		return 0
	}
	// A record from an earlier segment may fill this one. Comparing with half the size leaves room for the page headers.
	if header.Remaining > uint32(size)/2 {
		return 0
	}
	return end - 1
}

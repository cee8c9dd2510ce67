package follow

import (
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// The primary must retain the start of every record that the archive does not have whole.
func TestHoldPositionRetainsIncompleteRecords(t *testing.T) {
	b := waltest.New(waltest.Options{})
	size := b.Options().SegmentSize
	segment := int(size)
	for _, length := range []int{100, segment / 3, segment - 500, 100, 3 * segment, segment / 3, segment / 3, segment / 3, segment} {
		start, end := b.AddRecord(wal.RmXLOG, 0x20, 0, nil, make([]byte, length))
		for archived := size.Floor(start) + pg.LSN(size); archived < end; archived += pg.LSN(size) {
			if hold := holdPosition(b.Source(), size, end, archived); size.Floor(hold) > start {
				t.Errorf("archived up to %s, the slot moves to %s, but a record starts at %s", archived, hold, start)
			}
		}
		if hold := holdPosition(b.Source(), size, end, end); hold != end {
			t.Errorf("archived up to a record's end at %s, the slot moves to %s", end, hold)
		}
	}
}

func TestHoldPositionFollowsWholeSegments(t *testing.T) {
	b := waltest.New(waltest.Options{})
	size := b.Options().SegmentSize
	archived := b.Base() + 2*pg.LSN(size)
	for b.End() <= archived {
		b.Filler(5000)
	}
	if hold := holdPosition(b.Source(), size, b.End(), archived); hold != archived-1 {
		t.Errorf("archived up to %s, the slot moves to %s", archived, hold)
	}
	if hold := holdPosition(b.Source(), size, b.End(), archived+5*pg.LSN(size)); hold != 0 {
		t.Errorf("the spool lacks the archived segment, but the slot moves to %s", hold)
	}
}

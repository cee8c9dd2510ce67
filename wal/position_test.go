package wal

import (
	"testing"

	"everpage/wal/pg"
)

func TestPositionsAroundPageHeaders(t *testing.T) {
	const size SegmentSize = DefaultSegmentSize
	const segment, page pg.LSN = 0x2000000, 0x2002000
	for _, c := range []struct{ lsn, before, skipped pg.LSN }{
		{segment - 8, segment - 8, segment - 8},
		{segment, segment, segment + 40},
		{segment + 32, segment, segment + 32},
		{segment + 40, segment, segment + 40},
		{segment + 48, segment + 48, segment + 48},
		{page, page, page + 24},
		{page + 24, page, page + 24},
		{page + 32, page + 32, page + 32}, // the rest of a record can end here
	} {
		if got := size.BeforeHeader(c.lsn); got != c.before {
			t.Errorf("BeforeHeader(%s) = %s, want %s", c.lsn, got, c.before)
		}
		if got := size.SkipHeader(c.lsn); got != c.skipped {
			t.Errorf("SkipHeader(%s) = %s, want %s", c.lsn, got, c.skipped)
		}
		if !Reaches(c.lsn, c.skipped) || Reaches(c.lsn, c.skipped+24) {
			t.Errorf("WAL that ends at %s must reach %s, and no further record", c.lsn, c.skipped)
		}
	}
}

func TestTimelineOfState(t *testing.T) {
	const segment, page, within pg.LSN = 0x2000000, 0x2002000, 0x2002100
	h := History{Timeline: 4, Parents: []HistoryEntry{{Timeline: 1, Switch: segment}, {Timeline: 2, Switch: page}, {Timeline: 3, Switch: within}}}
	for position, want := range map[pg.LSN]pg.TimelineID{
		0: 1, segment: 1, segment + 40: 1,
		segment + 64: 2, page: 2, page + 24: 2,
		page + 48: 3, within: 3,
		within + 24: 4,
	} {
		if got := h.TimelineOfState(position, DefaultSegmentSize); got != want {
			t.Errorf("the state at %s is on timeline %d, want %d", position, got, want)
		}
	}
}

package wal_test

import (
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// The insert position of an idle server can be behind a page header that it has not written yet.
func TestTailBehindAnUnwrittenHeader(t *testing.T) {
	for _, header := range []pg.LSN{wal.ShortPageHeaderSize, wal.LongPageHeaderSize} {
		b := waltest.New(waltest.Options{})
		b.FillPage(64)
		last, end := b.Filler(64)
		if header == wal.LongPageHeaderSize {
			last, end = b.Switch()
		}
		tail, err := wal.ReadTail(b.Source(), wal.ReaderOptions{SegmentSize: wal.MinSegmentSize}, end+header)
		if err != nil || tail.Last != last || tail.End != end {
			t.Errorf("no tail from %s to %s at %s: %v", last, end, end+header, err)
		}
	}
}

package datadir

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/waltest"
)

// memory is a Source over WAL that begins at an LSN.
type memory struct {
	from pg.LSN
	data []byte
}

func (m memory) ReadWAL(p []byte, at pg.LSN) (int, error) {
	if at < m.from || at >= m.from+pg.LSN(len(m.data)) {
		return 0, &wal.EndError{LSN: at, Reason: "no more"}
	}
	return copy(p, m.data[at-m.from:]), nil
}

// A new timeline's first record follows the last one of its parent wherever that ends: in the middle of a page, near its ends, near a segment's ends.
func TestSwitchAtEveryPlace(t *testing.T) {
	const segment = 1 << 20
	for _, m := range []pg.Major{pg.MajorFirst, pg.MajorLast} { // their checkpoints differ in length
		for _, page := range []int{3, segment/pg.BlockSize - 1} { // in the middle of a segment, and its last one
			for size := 8; size <= 128; size += 8 {
				testSwitch(t, m, segment, page, size+24, 24) // ends size bytes before the page's end
				testSwitch(t, m, segment, page, 24, 24+size) // ends as many bytes behind the next page's header
			}
			testSwitch(t, m, segment, page, 24, 24) // ends with the page
		}
	}
}

// testSwitch leaves a timeline behind a record that has so many bytes and begins where a page has room left.
func testSwitch(t *testing.T, m pg.Major, segment wal.SegmentSize, page, room, size int) {
	t.Helper()
	b := waltest.New(waltest.Options{Major: m, SystemID: 42, SegmentSize: segment})
	for int(segment.Offset(b.End()))/pg.BlockSize < page {
		b.FillPage(8) // a page at a time
		b.Filler(2000)
	}
	b.FillPage(room)
	last, end := b.Filler(size)
	from := segment.Floor(end)
	data := append([]byte(nil), b.Bytes()[from-b.Base():]...)
	s := newFake(m)
	o := s.options()
	o.WAL = &wal.Tail{Last: last, End: end, Data: data}
	o.At = end + 8 // in the middle of a record that is left out
	o.InPlace = true
	tree := plan(t, s, o)

	// The server marks only the segments that it completes itself.
	mark := "pg_wal/archive_status/" + wal.Segment{Timeline: o.Timeline, Number: segment.Number(end)}.Name(segment) + ".ready"
	marked := slices.ContainsFunc(tree.Entries(), func(e *Entry) bool { return e.Path == mark })
	if complete := segment.Number(tree.WALEnd) > segment.Number(end); marked != complete {
		t.Fatalf("PostgreSQL %d: the WAL from %s to %s has a mark for the archiver: %t", m, end, tree.WALEnd, marked)
	}

	history := wal.History{Timeline: o.Timeline, Parents: []wal.HistoryEntry{{Timeline: 1, Switch: end}}}
	src := memory{from: from}
	for _, e := range tree.Entries() {
		if g, err := wal.ParseSegmentName(e.Path[max(0, len(e.Path)-24):], segment); err == nil {
			if segment.Start(g.Number) != from+pg.LSN(len(src.data)) {
				t.Fatalf("%s does not follow on %s", e.Path, from+pg.LSN(len(src.data)))
			}
			src.data = append(src.data, contentOf(t, e)...)
		}
	}
	r, err := wal.NewReader(src, wal.ReaderOptions{SegmentSize: segment, Major: m, SystemID: 42, History: &history})
	if err != nil {
		t.Fatal(err)
	}
	r.Seek(last)
	if last < from {
		r.Seek(end)
	}
	var records []wal.Record
	for {
		rec, err := r.Next()
		var ended *wal.EndError
		if errors.As(err, &ended) {
			break
		}
		if err != nil {
			t.Fatalf("PostgreSQL %d, end %s: %v", m, end, err)
		}
		records = append(records, *rec)
	}
	n := len(records)
	if n == 0 || records[n-1].Start != tree.CheckPoint || records[n-1].Rmgr != wal.RmXLOG || records[n-1].Info != 0 ||
		(last >= from && (n != 2 || records[0].Start != last || records[0].End != end)) {
		t.Fatalf("PostgreSQL %d, end %s: records %+v, want the checkpoint at %s", m, end, records, tree.CheckPoint)
	}
	got, err := wal.ReadTail(src, wal.ReaderOptions{SegmentSize: segment, Major: m, History: &history}, end+3)
	if last >= from && (err != nil || got.Last != last || got.End != end || !bytes.Equal(got.Data, data)) {
		t.Fatalf("PostgreSQL %d: the last record before %s: %+v (%v), want %s to %s", m, end+3, got, err, last, end)
	}
}

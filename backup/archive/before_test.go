package archive

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal"
	"everpage/wal/pg"
)

// TestBeforeKeepsTheLastByte: of what lies before an LSN the segment with the last byte stays, be it at that segment's end.
func TestBeforeKeepsTheLastByte(t *testing.T) {
	m, id := storetest.NewMemory(), ID{SystemID: 7, SegmentSize: wal.MinSegmentSize}
	size := pg.LSN(wal.MinSegmentSize)
	var names []string
	for number := range uint64(4) {
		name := id.segmentName(1, 2+number)
		if err := m.Put(t.Context(), name, store.Bytes(make([]byte, size))); err != nil {
			t.Fatal(err)
		}
		names = append(names, name)
	}
	for at, want := range map[pg.LSN]int{0: 0, 1: 0, 2 * size: 0, 3 * size: 0, 3*size + 1: 1, 4 * size: 1, 4*size + 1: 2, 5*size - 1: 2, 6 * size: 3} {
		list, err := Before(t.Context(), m, id, func(pg.TimelineID) pg.LSN { return at }, time.Now().Add(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, i := range list {
			got = append(got, i.Name)
		}
		slices.Sort(got)
		if !slices.Equal(got, names[:want]) {
			t.Errorf("before %s: %v, want %v", at, got, names[:want])
		}
	}
}

const day = 24 * time.Hour

// segmentsAged returns an archive with consecutive segments of these ages.
func segmentsAged(t *testing.T, ages ...time.Duration) (store.Store, ID) {
	t.Helper()
	dir, id := t.TempDir(), ID{SystemID: 7, SegmentSize: wal.MinSegmentSize}
	s, err := store.Open(t.Context(), "file://"+dir)
	if err != nil {
		t.Fatal(err)
	}
	for number, age := range ages {
		name, at := id.segmentName(1, uint64(number)), time.Now().Add(-age)
		if err := errors.Join(s.Put(t.Context(), name, store.Bytes([]byte("x"))), os.Chtimes(filepath.Join(dir, name), at, at)); err != nil {
			t.Fatal(err)
		}
	}
	return s, id
}

// The period counts back from the newest object, and a late upload keeps everything after it.
func TestKeptFrom(t *testing.T) {
	s, id := segmentsAged(t, 110*day, 105*day, 109*day, 103*day, 100*day)
	for period, want := range map[time.Duration]uint64{time.Hour: 4, 4 * day: 3, 7 * day: 1, 30 * day: 0} {
		if got, err := KeptFrom(t.Context(), s, id, period); err != nil || got != id.SegmentSize.Start(want) {
			t.Errorf("%s: from %s, %v; want segment %d", period, got, err, want)
		}
	}
}

// An object that is dated in the future does not make the others expire.
func TestKeptFromWithAClockAhead(t *testing.T) {
	s, id := segmentsAged(t, 9*day, 5*day, -365*day)
	if got, err := KeptFrom(t.Context(), s, id, 7*day); err != nil || got != id.SegmentSize.Start(1) {
		t.Errorf("kept from %s, %v; want segment 1", got, err)
	}
}

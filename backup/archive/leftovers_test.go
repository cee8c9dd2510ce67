package archive

import (
	"errors"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal"
)

func TestRepairLeftovers(t *testing.T) {
	id := ID{SystemID: 7, SegmentSize: 1 << 20}
	other := ID{SystemID: 7, SegmentSize: 1 << 20, Place: 1}
	parents := []wal.HistoryEntry{{Timeline: 1, Switch: 0x10, Reason: "a"}, {Timeline: 2, Switch: 0x20, Reason: "b"}}
	main := wal.History{Timeline: 7, Parents: parents}
	l := Leftovers{Store: storetest.NewMemory(), ID: id, Retained: []wal.History{main}, Expired: []wal.History{{Timeline: 3, Parents: parents}, main}}
	const junk, deleted, one, two = "junk", "", "1\t0/10\ta\n", "1\t0/10\ta\n2\t0/20\tb\n"
	objects := []struct{ what, name, before, after string }{
		{"history of a forgotten ancestor", id.historyName(2), junk, one},
		{"history of an expired lineage", id.historyName(3), junk, two},
		{"history of a forgotten fork", id.historyName(4), junk, deleted},
		{"intact history", id.historyName(5), one, one},
		{"history of unknown WAL", id.historyName(6), junk, junk},
		{"newer history", id.historyName(8), junk, junk},
		{"history in another archive", other.historyName(2), junk, junk},
		{"expired WAL", id.segmentName(3, 1), junk, deleted},
		{"WAL in another archive", other.segmentName(3, 1), junk, junk},
		{"unknown WAL", id.segmentName(6, 1), junk, junk},
		{"WAL of an expired and a retained lineage", id.segmentName(7, 1), junk, junk},
	}
	for _, o := range objects {
		if err := l.Store.Put(t.Context(), o.name, store.Bytes([]byte(o.before))); err != nil {
			t.Fatal(err)
		}
	}
	for _, o := range objects {
		done, err := l.Repair(t.Context(), o.name)
		if err != nil {
			t.Fatalf("%s: %v", o.what, err)
		}
		got, err := store.ReadAll(t.Context(), l.Store, o.name, 0, -1)
		if err != nil && !errors.Is(err, store.ErrNotExist) {
			t.Fatal(err)
		}
		if string(got) != o.after || (done == "") != (o.before == o.after) {
			t.Errorf("%s: got %q, want %q; reported %q", o.what, got, o.after, done)
		}
	}
}

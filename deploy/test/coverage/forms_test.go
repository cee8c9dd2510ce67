package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
)

// insertInto is an insertion into an all-visible page, as releases write it that name the visibility map's page, and those before them.
func insertInto(major pg.Major, namesMap bool) *wal.Record {
	rec := &wal.Record{Major: major, Rmgr: wal.RmHeap, Main: []byte{7, 0, 0x09}, Blocks: []wal.Block{{ID: 0}}}
	if namesMap {
		rec.Blocks = append(rec.Blocks, wal.Block{ID: 1, Fork: pg.VMFork})
	}
	return rec
}

func describeAll(recs ...*wal.Record) forms {
	all := forms{}
	for _, rec := range recs {
		formOf(rec).describe(rec.Major, all)
	}
	all.simplify()
	return all
}

func TestNewFormsAreTold(t *testing.T) {
	path := filepath.Join(t.TempDir(), "forms")
	inv, err := readInventory(path)
	if err != nil {
		t.Fatal(err)
	}
	inv.add(17, describeAll(insertInto(17, false)))
	if err := inv.write(path); err != nil {
		t.Fatal(err)
	}
	if inv, err = readInventory(path); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		major int
		rec   *wal.Record
		want  []string
	}{
		{17, insertInto(17, false), nil},
		{17, insertInto(17, true), []string{"Heap/INSERT block 1 vm"}},
		{18, insertInto(18, false), nil}, // nothing is known of 18: it is held against 17
		{16, insertInto(16, false), []string{"Heap/INSERT block 0 main", "Heap/INSERT flag 01", "Heap/INSERT flag 08", "Heap/INSERT length 3"}},
	} {
		if got := inv.fresh(tt.major, describeAll(tt.rec)); !slices.Equal(got, tt.want) {
			t.Errorf("%d: %q is new, want %q", tt.major, got, tt.want)
		}
	}
}

// A type whose main data has a list in it has one line for all lengths, and no length of it is new.
func TestManyLengthsAreOneForm(t *testing.T) {
	var recs []*wal.Record
	for n := range manyLengths + 1 {
		recs = append(recs, &wal.Record{Major: 17, Rmgr: wal.RmLogicalMessage, Main: make([]byte, 20+n)})
	}
	few, many := describeAll(recs[1:]...), describeAll(recs...)
	if len(few) != manyLengths || len(many) != 1 || !many["LogicalMessage/MESSAGE length any"] {
		t.Fatalf("%v, %v", few, many)
	}
	inv := inventory{}
	inv.add(17, many)
	if got := inv.fresh(17, few); got != nil {
		t.Errorf("%q is new", got)
	}
	inv.add(17, few)
	if inv[17].simplify(); len(inv[17]) != 1 {
		t.Errorf("after a run with few lengths: %v", inv[17])
	}
}

// The committed inventory is as it would be written, and has every major of the published results.
func TestInventoryIsWritten(t *testing.T) {
	const file = "forms.txt"
	inv, err := readInventory(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range publishedResults(t) {
		if inv[e.Major] == nil {
			t.Fatalf("%s has nothing of PostgreSQL %d", file, e.Major)
		}
	}
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	again := filepath.Join(t.TempDir(), file)
	if err := inv.write(again); err != nil {
		t.Fatal(err)
	}
	if after, err := os.ReadFile(again); err != nil || string(after) != string(before) {
		t.Errorf("%s is not as it is written: error %v", file, err)
	}
}

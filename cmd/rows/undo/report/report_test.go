package report

import (
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowout"
	"everpage/wal/pg"
)

func TestWarningTellsWhyAnObjectIsLeftOut(t *testing.T) {
	r := Report{LeftOut: []LeftOut{{Object: "view v", Reason: NotSelected}, {Object: "index i", Reason: "duplicate key"}}}
	want := []string{"the undo is partial: the selection leaves out view v", "the undo cannot restore index i (duplicate key)"}
	if got := []string{strings.Join(r.Omissions(), ""), strings.Join(r.Warnings(), "")}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestListKeepsRowsOutOfMemory(t *testing.T) {
	const rows, width = 20_000, 1000
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	row := func(i int) Conflict {
		key := rowout.Object{Names: []string{"null", "empty", "id"}, Values: [][]byte{nil, {}, fmt.Appendf(nil, "%0*d", width, i)}}
		return Conflict{Table: "t", Key: key, Reason: "why", XID: pg.TransactionID(i)}
	}
	var l List
	defer l.close()
	before := heap()
	for i := range rows {
		if err := l.Add(row(i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	if grown := heap() - before; grown > rows*width/10 {
		t.Errorf("the list holds %d bytes", grown)
	}

	l.parents = map[pg.TransactionID]pg.TransactionID{rows - 1: 5}
	i := 0
	err := l.each(func(got Conflict) error {
		want := row(i)
		if i == rows-1 {
			want.XID = 5
		}
		if i++; !reflect.DeepEqual(got, want) {
			return fmt.Errorf("got %+v, want %+v", got, want)
		}
		return nil
	})
	if err != nil || i != rows {
		t.Errorf("after %d rows: %v", i, err)
	}
}

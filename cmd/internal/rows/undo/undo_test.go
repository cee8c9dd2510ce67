package undo

import (
	"bufio"
	"fmt"
	"io"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/wal/pg"
)

func TestProjectionKeepsKeysAndChangedColumns(t *testing.T) {
	table := &rowchange.Table{OID: 9, Columns: make([]rowchange.Column, 3)}
	b := &batch{table: table, leaves: map[pg.Oid]bool{}, actions: map[byte]bool{}, updated: make([]bool, 3)}
	row := func(value string) [][]byte { return [][]byte{[]byte("1"), []byte("a\tb"), []byte(value)} }
	var lines []byte
	for _, c := range []rowchange.Change{
		{Kind: rowchange.Update, Old: row("x"), New: row("")}, {Kind: rowchange.Update, Old: row("x"), New: row("x")},
		{Kind: rowchange.Insert, New: row("y")}, {Kind: rowchange.Delete, Old: row("z")},
	} {
		c.Table = table
		lines = b.appendRow(lines, c, 7)
	}
	want := strings.ReplaceAll(`1 u 9 0 7 001 \N 1 \N \N x `+`
2 k 9 0 7 000 \N 1 \N \N \N \N
3 d 9 0 7 000 \N 1 \N a\tb \N y
4 i 9 0 7 111 1 \N a\tb \N z \N
`, " ", "\t")
	p := &projection{in: bufio.NewReader(strings.NewReader(string(lines))), always: []bool{true, false, false}}
	if got, err := io.ReadAll(iotest.OneByteReader(p)); err != nil || string(got) != want {
		t.Errorf("got\n%s%v\nwant\n%s", got, err, want)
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
	row := func(i int) conflict {
		key := rowout.Object{Names: []string{"null", "empty", "id"}, Values: [][]byte{nil, {}, fmt.Appendf(nil, "%0*d", width, i)}}
		return conflict{Table: "t", Key: key, Reason: "why", XID: pg.TransactionID(i)}
	}
	var l list
	defer l.close()
	before := heap()
	for i := range rows {
		if err := l.add(row(i)); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.flush(); err != nil {
		t.Fatal(err)
	}
	if grown := heap() - before; grown > rows*width/10 {
		t.Errorf("the list holds %d bytes", grown)
	}

	l.deleters, l.parents = map[int]pg.TransactionID{0: rows - 1}, map[pg.TransactionID]pg.TransactionID{rows - 1: 5}
	i := 0
	err := l.each(func(got conflict) error {
		want := row(i)
		if i == 0 || i == rows-1 {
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

package heap_test

import (
	"bytes"
	"strings"
	"testing"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// pageWith returns a page with one tuple, which has a header of 24 bytes and no nulls.
func pageWith(columns int, data []byte) pg.Page {
	p := make(pg.Page, pg.BlockSize)
	p.Init(0)
	start := pg.BlockSize - 24 - len(data)
	p.SetLower(pg.PageHeaderSize + pg.ItemIDSize)
	p.SetUpper(uint16(start))
	p.SetItem(1, pg.NewItemID(start, pg.LPNormal, 24+len(data)))
	t := heap.Tuple(p[start:])
	t.SetHoff(24)
	t.SetInfomask2(uint16(columns))
	copy(t[24:], data)
	return p
}

func TestDamageIsAnError(t *testing.T) {
	const int4 = "\x01\x00\x00\x00"
	// An external value whose raw size is 4+size, and of which 3 bytes are stored.
	external := func(size byte) string {
		return "\x01\x12" + string(4+size) + "\x00\x00\x00\x03\x00\x00\x00" + int4 + int4
	}
	columns := []heap.Column{{Length: 4, Align: 4}, {Length: heap.Variable, Align: 4}}
	read := func(p pg.Page, chunks string) ([]byte, error) {
		tuple, err := heap.TupleAt(p, 1)
		if err != nil {
			return nil, err
		}
		values := make([][]byte, len(columns))
		if err := tuple.Deform(columns, values); err != nil {
			return nil, err
		}
		return heap.Detoast(values[1], func(heap.ToastPointer) ([]byte, error) { return []byte(chunks), nil })
	}
	if v, err := read(pageWith(2, []byte(int4+external(3))), "abc"); string(v) != "abc" || err != nil {
		t.Fatalf("an intact value: %q, %v", v, err)
	}
	for _, c := range []struct {
		data, chunks string
		damage       func(p pg.Page, t heap.Tuple)
		want         string
	}{
		{damage: func(p pg.Page, _ heap.Tuple) { p.SetLower(0xFFFF) }, want: "invalid header"},
		{damage: func(p pg.Page, _ heap.Tuple) { p.SetLower(pg.PageHeaderSize) }, want: "does not exist"},
		{damage: func(p pg.Page, _ heap.Tuple) { p.SetItem(1, pg.NewItemID(8168, pg.LPDead, 24)) }, want: "lp_flags is 3"},
		{damage: func(p pg.Page, _ heap.Tuple) { p.SetItem(1, pg.NewItemID(8168, pg.LPNormal, 22)) }, want: "corrupt line pointer"},
		{damage: func(p pg.Page, _ heap.Tuple) { p.SetItem(1, pg.NewItemID(8168, pg.LPNormal, 25)) }, want: "corrupt line pointer"},
		{damage: func(p pg.Page, _ heap.Tuple) { p.SetItem(1, pg.NewItemID(8160, pg.LPNormal, 24)) }, want: "corrupt line pointer"},
		{damage: func(_ pg.Page, t heap.Tuple) { t.SetHoff(22) }, want: "invalid t_hoff"},
		{damage: func(_ pg.Page, t heap.Tuple) { t.SetHoff(25) }, want: "invalid t_hoff"},
		{damage: func(_ pg.Page, t heap.Tuple) { t.SetInfomask(heap.HasNull); t.SetInfomask2(9) }, want: "null bitmap"},
		{data: "\x01\x00", want: "column 1: value extends past"},
		{data: int4, want: "column 2: value extends past"},
		{data: int4 + "\x07a", want: "column 2: value extends past"},
		{data: int4 + "\x0c\x00\x00\x00", want: "invalid varlena size 3"},
		{data: int4 + "\x01\x01", want: "unknown TOAST pointer tag"},
		{data: int4 + external(3), chunks: "ab", want: "has 2 bytes, expected 3"},
		{data: int4 + external(2), chunks: "abc", want: "uncompressed, expected 2"},
		{data: int4 + external(9), chunks: "abc", want: "no header"},
		{data: int4 + "\x26\x00\x00\x00\x01\x00\x00\x80a", want: "unknown compression method 2"},
		{data: int4 + "\x26\x00\x00\x00\xff\xff\xff\x3fa", want: "invalid raw size"},
		{data: int4 + "\x2a\x00\x00\x00\x02\x00\x00\x00\x00a", want: "pglz"},
	} {
		p := pageWith(2, []byte(c.data))
		if c.damage != nil {
			c.damage(p, heap.Tuple(p[p.Upper():]))
		}
		if v, err := read(p, c.chunks); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("data %q: got %q and error %v, want %q", c.data, v, err, c.want)
		}
	}
}

func TestUpdateBehindMultixactIsAnError(t *testing.T) {
	tuple := make(heap.Tuple, heap.HeaderSize)
	tuple.SetInfomask(heap.XmaxIsMulti | heap.XmaxExclLock)
	if deleted, err := tuple.Deleted(func(pg.TransactionID) (bool, error) { return true, nil }); err == nil {
		t.Errorf("Deleted returned %t without an error", deleted)
	}
}

// FuzzTuple reads arbitrary bytes as a page: head is its beginning and tail its end. Each byte of layout is a column.
func FuzzTuple(f *testing.F) {
	for _, data := range []string{
		"\x01\x00\x00\x00\x07ab",
		"\x01\x00\x00\x00\x2e\x00\x00\x00\x02\x00\x00\x00\x00ab",
		"\x01\x00\x00\x00\x2e\x00\x00\x00\x02\x00\x00\x40\x20ab",
		"\x01\x00\x00\x00\x01\x12\x07\x00\x00\x00\x03\x00\x00\x00valutabl",
	} {
		p := pageWith(2, []byte(data))
		f.Add([]byte(p[:p.Lower()]), []byte(p[p.Upper():]), []byte{5<<2 | 2, 2}, []byte("abc"))
	}
	f.Fuzz(func(t *testing.T, head, tail, layout, chunks []byte) {
		p := make(pg.Page, pg.BlockSize)
		copy(p[max(0, len(p)-len(tail)):], tail)
		copy(p, head)
		before := bytes.Clone(p)
		var columns []heap.Column
		for _, b := range layout {
			columns = append(columns, heap.Column{Length: int(b>>2) - 1, Align: 1 << (b & 3)})
		}
		values := make([][]byte, len(columns))
		for item := range p.ItemCount() + 2 {
			tuple, err := heap.TupleAt(p, pg.OffsetNumber(item))
			if err != nil || tuple.Deform(columns, values) != nil {
				continue
			}
			size := int(tuple.Hoff())
			for i, v := range values {
				size += len(v)
				if columns[i].Length == heap.Variable {
					_, _ = heap.Detoast(v, func(heap.ToastPointer) ([]byte, error) { return chunks, nil })
				} else if v != nil && len(v) != columns[i].Length {
					t.Errorf("column %d has %d bytes, want %d", i+1, len(v), columns[i].Length)
				}
			}
			if size > len(tuple) {
				t.Errorf("a tuple of %d bytes has a header and values of %d", len(tuple), size)
			}
		}
		if !bytes.Equal(p, before) {
			t.Error("reading changed the page")
		}
	})
}

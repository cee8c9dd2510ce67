package redo

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"everpage/redo/page"
	"everpage/wal"
	"everpage/wal/pg"
)

// vmPage is a page of the map with all bits set.
func vmPage() pg.Page {
	p := pg.Page(make([]byte, pg.BlockSize))
	p.Init(0)
	p.SetLSN(heapTestStart)
	for i := pg.PageHeaderSize; i < pg.BlockSize; i++ {
		p[i] = 0xFF
	}
	return p
}

// cleared lists the bits that a page of vmPage has no more.
func cleared(block pg.BlockNumber, p pg.Page) string {
	s := ""
	for i := range pg.BlockNumber(vmBlocksPerPage) {
		_, at, shift := vmAddress(i)
		if gone := vmBits &^ (p[at] >> shift & vmBits); gone != 0 {
			s += fmt.Sprintf("%d/%d ", block*vmBlocksPerPage+i, gone)
		}
	}
	return s
}

// Since 17.11 and 18.6 heap records name the pages of the visibility map in which they cleared bits. Then these are changed as any page is, with their LSN,
// and nothing is changed that isn't named.
// Pitfall: since 17.11 and 18.6 records name the map's page that they clear, and it is one page like others.
func TestHeapNamesVisibilityMap(t *testing.T) {
	const far = vmBlocksPerPage + 7 // on the map's second page
	row := le(uint16(2), uint16(0x0802), uint8(24), uint8(0), []byte("row"))
	multi := le(uint16(4), uint16(2), uint16(0x0802), uint8(24), uint8(0), []byte("row"))
	old := func(id uint8, block pg.BlockNumber) wal.Block { return heapBlockRef(id, heapKey(block), nil) }
	vm := func(id uint8, block pg.BlockNumber) wal.Block { return heapBlockRef(id, vmKey(block), nil) }
	for name, c := range map[string]struct {
		rmgr   wal.Rmgr
		info   uint8
		main   []byte
		blocks []wal.Block
		want   [2]string // cleared on the map's first and second page
	}{
		"INSERT":       {wal.RmHeap, 0x00, le(uint16(2), uint8(1)), []wal.Block{heapBlockRef(0, heapKey(5), row), vm(1, 0)}, [2]string{"5/3 "}},
		"INSERT far":   {wal.RmHeap, 0x00, le(uint16(2), uint8(1)), []wal.Block{heapBlockRef(0, heapKey(far), row), vm(1, 1)}, [2]string{1: "32679/3 "}},
		"DELETE":       {wal.RmHeap, 0x10, le(uint32(650), uint16(1), uint8(4), uint8(1)), []wal.Block{old(0, 5), vm(1, 0)}, [2]string{"5/3 "}},
		"LOCK":         {wal.RmHeap, 0x60, le(uint32(650), uint16(1), uint8(4), uint8(1)), []wal.Block{old(0, 5), vm(1, 0)}, [2]string{"5/2 "}},
		"LOCK_UPDATED": {wal.RmHeap2, 0x60, le(uint32(650), uint16(1), uint8(4), uint8(1)), []wal.Block{old(0, 5), vm(1, 0)}, [2]string{"5/2 "}},
		"MULTI_INSERT": {wal.RmHeap2, 0x50, le(uint8(1), uint8(0), uint16(1), uint16(2)), []wal.Block{heapBlockRef(0, heapKey(5), multi), vm(1, 0)},
			[2]string{"5/3 "}},
		"HOT_UPDATE": {wal.RmHeap, 0x40, updateMain(1, 0, 2), []wal.Block{heapBlockRef(0, heapKey(5), row), vm(3, 0)}, [2]string{"5/3 "}},
		"UPDATE, of the new page": {wal.RmHeap, 0x20, updateMain(2, 0, 2), []wal.Block{heapBlockRef(0, heapKey(6), row), old(1, 5), vm(2, 0)},
			[2]string{"6/3 "}},
		"UPDATE, of the old page": {wal.RmHeap, 0x20, updateMain(1, 0, 2), []wal.Block{heapBlockRef(0, heapKey(6), row), old(1, 5), vm(3, 0)},
			[2]string{"5/3 "}},
		"UPDATE, both in one page of the map": {wal.RmHeap, 0x20, updateMain(3, 0, 2), []wal.Block{heapBlockRef(0, heapKey(6), row), old(1, 5), vm(2, 0)},
			[2]string{"5/3 6/3 "}},
		"UPDATE, in two pages of the map": {wal.RmHeap, 0x20, updateMain(3, 0, 2), []wal.Block{heapBlockRef(0, heapKey(far), row), old(1, 5), vm(2, 1), vm(3, 0)},
			[2]string{"5/3 ", "32679/3 "}},
		// The bits of the old page were clear before, though the page said all-visible.
		"UPDATE, the old page's not named": {wal.RmHeap, 0x20, updateMain(3, 0, 2), []wal.Block{heapBlockRef(0, heapKey(far), row), old(1, 5), vm(2, 1)},
			[2]string{1: "32679/3 "}},
	} {
		t.Run(name, func(t *testing.T) {
			maps := [2]pg.Page{vmPage(), vmPage()}
			pages := map[pg.PageKey]pg.Page{vmKey(0): maps[0], vmKey(1): maps[1]}
			for _, b := range c.blocks {
				if b.Fork == pg.MainFork {
					pages[b.PageKey] = heapPage(t, tuple(600, 0, b.Block, 1, 2, 0x0802, "old"))
				}
			}
			rec := heapRecord(17, c.rmgr, c.info, c.main, c.blocks...)
			ch := redoAll(t, rec, ControlState{}, pages)
			if len(ch.Pages) != len(c.blocks) {
				t.Errorf("%d pages change, the record names %d", len(ch.Pages), len(c.blocks))
			}
			for i, p := range maps {
				if got := cleared(pg.BlockNumber(i), p); got != c.want[i] {
					t.Errorf("page %d of the map: %q are clear, want %q", i, got, c.want[i])
				}
				want := heapTestStart
				if c.want[i] != "" {
					want = heapTestLSN
				}
				wantLSN(t, p, want)
			}
			for i := range ch.Pages {
				p := &ch.Pages[i]
				if p.Optional || p.Zeroed {
					t.Errorf("%s may be missing", p.Key)
				}
				if entries := p.VMCleared(); (entries != nil) != (p.Key.Fork == pg.VMFork) {
					t.Errorf("%s: cleared % x", p.Key, entries)
				}
			}

			// Once more, later: the bits are clear, so the map's LSN stays.
			before := slices.Clone(maps[0])
			for i := range ch.Pages {
				if p := &ch.Pages[i]; p.Key == vmKey(0) {
					p.Delta.LSN += 0x100
					if changed, err := Apply(maps[0], &p.Delta, false); changed || err != nil || !slices.Equal(before, maps[0]) {
						t.Errorf("changed %v, %v", changed, err)
					}
				}
			}
		})
	}
}

// A named page of the map is one like others: its image wins, and one that was never written is an invalid reference.
func TestVisibilityMapByReference(t *testing.T) {
	main := le(uint32(650), uint16(1), uint8(4), uint8(1))
	heap, vm := heapBlockRef(0, heapKey(5), nil), heapBlockRef(1, vmKey(0), nil)
	t.Run("image", func(t *testing.T) {
		image := vmPage()
		image[pg.PageHeaderSize+1] = 0xF3
		blk := vm
		blk.HasImage, blk.Image = true, wal.Image{Apply: true, Data: image}
		pages := map[pg.PageKey]pg.Page{heapKey(5): heapPage(t, rows(1)...), vmKey(0): vmPage()}
		redoAll(t, heapRecord(18, wal.RmHeap, 0x10, main, heap, blk), ControlState{}, pages)
		if got := cleared(0, pages[vmKey(0)]); got != "5/3 " {
			t.Errorf("%q are clear", got)
		}
		wantLSN(t, pages[vmKey(0)], heapTestLSN)
	})
	t.Run("never written", func(t *testing.T) {
		pages := map[pg.PageKey]pg.Page{heapKey(5): heapPage(t, rows(1)...)}
		if _, err := tryRedo(t, heapRecord(18, wal.RmHeap, 0x10, main, heap, vm), ControlState{}, pages); !errors.Is(err, ErrNewPage) {
			t.Errorf("%v, want %v", err, ErrNewPage)
		}
	})
	t.Run("of another heap block", func(t *testing.T) {
		other := heapBlockRef(1, vmKey(1), nil)
		pages := map[pg.PageKey]pg.Page{heapKey(5): heapPage(t, rows(1)...), vmKey(1): vmPage()}
		if _, err := tryRedo(t, heapRecord(18, wal.RmHeap, 0x10, main, heap, other), ControlState{}, pages); err == nil {
			t.Error("no error")
		}
	})
	t.Run("named twice", func(t *testing.T) {
		var ch Changes
		rec := heapRecord(18, wal.RmHeap, 0x20, updateMain(3, 0, 2), heap, heapBlockRef(2, vmKey(0), nil), heapBlockRef(3, vmKey(0), nil))
		if err := Extract(rec, &ControlState{}, &ch); err == nil {
			t.Error("no error")
		}
	})
}

// Versions that a store keeps from before the map's pages were named stay readable.
func TestUnnamedVisibilityMapDelta(t *testing.T) {
	p := vmPage()
	encoded := le(PartVMClear, uint8(wal.RmHeap), uint8(0x10), uint8(deltaXID|deltaMain), uint32(heapTestXID), uint8(5), uint32(5), uint8(3))
	changed, err := (Redoer{17}).Redo(p, vmKey(0), heapTestLSN, false, encoded)
	if err != nil || !changed {
		t.Fatal(changed, err)
	}
	if got := cleared(0, p); got != "5/3 " {
		t.Errorf("%q are clear", got)
	}
	wantLSN(t, p, heapTestStart)
	if err := page.CheckHeader(p); err != nil {
		t.Error(err)
	}
}

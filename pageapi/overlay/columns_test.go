package overlay

import (
	"bytes"
	"slices"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

func pageWithTuplesAt(offsets []int) pg.Page {
	page := make(pg.Page, pg.BlockSize)
	page.Init(0)
	for i, offset := range offsets {
		page.SetLower(page.Lower() + pg.ItemIDSize)
		page.SetItem(pg.OffsetNumber(i+1), pg.NewItemID(offset, pg.LPNormal, 24))
	}
	return page
}

// A database must fit on a disk a tenth of its size.
func TestDifferenceOfALoadedPageIsSmall(t *testing.T) {
	r := randtest.New(t)
	var offsets []int
	for at := pg.BlockSize - 32; at > 1000; at -= 32 + 8*r.IntN(16) {
		offsets = append(offsets, at)
	}
	remote := pageWithTuplesAt(offsets)
	page := slices.Clone(remote)
	for _, at := range offsets {
		heap.Tuple(page[at:]).SetField3(4)
		heap.Tuple(page[at:]).SetInfomask(heap.XminCommitted)
	}
	if diff, ok := differenceOf(0, page, remote); !ok || len(diff.xor) > 64 {
		t.Errorf("%d bytes, want at most 64", len(diff.xor))
	}
}

func TestColumnsAllowAnyLinePointers(t *testing.T) {
	r := randtest.New(t)
	for range 100 {
		offsets := make([]int, r.IntN(400))
		for i := range offsets {
			offsets[i] = r.IntN(pg.BlockSize + 100)
		}
		remote := pageWithTuplesAt(offsets)
		page := slices.Clone(remote)
		for range 100 {
			page[r.IntN(pg.BlockSize)]++
		}
		diff, ok := differenceOf(0, page, remote)
		if !ok || !diff.apply(remote) || !bytes.Equal(remote, page) {
			t.Fatal("the page was not rebuilt")
		}
	}
}

package overlay

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

func scramble(r *rand.Rand, b []byte) {
	for i := range b {
		b[i] = byte(r.Uint32())
	}
}

func TestAnyMixOfHalvesKeepsTheChecksum(t *testing.T) {
	r := randtest.New(t)
	for range 300 {
		lower := pg.PageHeaderSize + r.IntN(6000)
		upper := lower + r.IntN(pg.BlockSize-lower+1)>>r.IntN(5)
		first := make(pg.Page, pg.BlockSize)
		first.Init(0)
		first.SetLower(uint16(lower))
		first.SetUpper(uint16(upper))
		scramble(r, first[pg.PageHeaderSize:])
		first.SetChecksum(7)
		generations := []pg.Page{first}
		for i := range 3 {
			page := slices.Clone(generations[i])
			remote := slices.Clone(first)
			scramble(r, remote[lower:upper])
			adoptFreeSpace(page, remote, int(page.Upper()))
			if !bytes.Equal(page[:lower], first[:lower]) || !bytes.Equal(page[upper:], first[upper:]) {
				t.Fatalf("bytes outside of %d to %d have changed", lower, upper)
			}
			if differInMoreThan(2*pg.ChecksumRow+3, page, remote) {
				t.Fatalf("the bytes from %d to %d were not adopted", lower, upper)
			}
			generations = append(generations, page)
		}
		for i, head := range generations {
			for j, tail := range generations {
				mix := slices.Concat(head[:halfPage], tail[halfPage:])
				if pg.Checksum(mix, 7) != mix.StoredChecksum() {
					t.Fatalf("free space from %d to %d: the mix of generations %d and %d is invalid", lower, upper, i, j)
				}
			}
		}
	}
}

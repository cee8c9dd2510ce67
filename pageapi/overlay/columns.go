package overlay

import (
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// A primary's heap page differs from the nodes' in a few bytes of each tuple header. Scattered over the page, these
// compress badly. So an XOR may have them moved to its end, in one column for each byte. That is part of the format.
//
// On PostgreSQL 16 with checksums, that shrinks the average XOR of a loaded table with rows of varying length from 381 to
// 30 bytes, and from 606 to 118 with one INSERT for each row. Rows of one length (26 bytes) and vacuumed pages (281) gain
// nothing.

// headerColumns are the offsets of t_cid and t_infomask in a tuple.
var headerColumns = [...]int{8, 9, 10, 11, 20, 21}

// tupleOffsets lists where the tuples of a heap page start. It is empty for other pages.
func tupleOffsets(page pg.Page) []int {
	if !page.Valid() || page.Special() != pg.BlockSize {
		return nil
	}
	offsets := make([]int, 0, page.ItemCount())
	for i := range page.ItemCount() {
		id := page.Item(pg.OffsetNumber(i + 1))
		if id.Flags() == pg.LPNormal && id.Offset()+heap.HeaderSize <= pg.BlockSize {
			offsets = append(offsets, id.Offset())
		}
	}
	return offsets
}

// gatherColumns fills the columns behind the first pg.BlockSize bytes of xor, and leaves zeros in their places.
func gatherColumns(xor []byte, tuples []int) {
	at := pg.BlockSize
	for _, column := range headerColumns {
		for _, tuple := range tuples {
			xor[at] = xor[tuple+column]
			xor[tuple+column] = 0
			at++
		}
	}
}

// scatterColumns reverses gatherColumns, even if tuples overlap.
func scatterColumns(xor []byte, tuples []int) {
	at := pg.BlockSize
	for _, column := range headerColumns {
		for _, tuple := range tuples {
			xor[tuple+column] ^= xor[at]
			at++
		}
	}
}

// xorSize is the length of an XOR with columns for these tuples.
func xorSize(tuples []int) int { return pg.BlockSize + len(headerColumns)*len(tuples) }

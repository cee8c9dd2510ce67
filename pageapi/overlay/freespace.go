package overlay

import (
	"bytes"

	"everpage/wal/pg"
)

// halfPage is the smallest unit in which the kernel caches a file.
const halfPage = pg.BlockSize / 2

// differsInFreeSpace reports whether adoptFreeSpace may change a page.
func differsInFreeSpace(page, remote pg.Page) bool {
	return page.Valid() && !bytes.Equal(page[page.Lower():page.Upper()], remote[page.Lower():page.Upper()])
}

// adoptFreeSpace replaces the bytes from pd_lower up to an offset by the nodes', where that shrinks the difference. After
// a vacuum they are remains of old tuples, which page images omit. The two pages must agree in all that WAL defines.
//
// The kernel may still cache one half of the old page, and read the other half anew. So each half keeps its contribution
// to the checksum, and any mix of old and new halves is valid.
func adoptFreeSpace(page, remote pg.Page, upper int) {
	if page.LSN() != remote.LSN() || page.Lower() != remote.Lower() || page.Upper() != remote.Upper() || !page.Valid() {
		return
	}
	lower := min(int(page.Lower()), upper)
	if page.StoredChecksum() == 0 { // no checksum has this value
		copy(page[lower:upper], remote[lower:upper])
		return
	}
	adoptBalanced(page, remote, lower, min(upper, halfPage))
	adoptBalanced(page, remote, max(lower, halfPage), upper)
}

// adoptBalanced adopts a range, except for its last bytes, with which it keeps the checksum as it is.
func adoptBalanced(page, remote pg.Page, start, end int) {
	end -= end % 4
	if start >= end || !differInMoreThan(pg.ChecksumRow, page[start:end], remote[start:end]) {
		return
	}
	var old [pg.BlockSize]byte
	copy(old[:], page)
	copy(page[start:end], remote[start:end])
	page.BalanceChecksum(old[:], end)
}

// differInMoreThan reports whether more than n bytes differ between two slices of the same length.
func differInMoreThan(n int, a, b []byte) bool {
	if bytes.Equal(a, b) {
		return false
	}
	for i := 0; i < len(a) && n >= 0; i++ {
		if a[i] != b[i] {
			n--
		}
	}
	return n < 0
}

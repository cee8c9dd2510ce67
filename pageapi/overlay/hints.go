package overlay

import (
	"bytes"
	"slices"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// addsOnlyHints reports whether a page equals the nodes' heap page, including its LSN and checksum, except that tuples have
// more hint bits. PostgreSQL may lose such a change at any time, since it is not in the WAL.
func addsOnlyHints(page, remote pg.Page) bool {
	const hints = heap.XminCommitted | heap.XminInvalid | heap.XmaxCommitted | heap.XmaxInvalid
	if bytes.Equal(page, remote) || page.LSN() != remote.LSN() || remote.IsNew() || !remote.Valid() || remote.Special() != pg.BlockSize {
		return false
	}
	hinted := slices.Clone(remote)
	for i := range hinted.ItemCount() {
		item := pg.OffsetNumber(i + 1)
		if hinted.Item(item).Flags() != pg.LPNormal {
			continue
		}
		theirs, err := heap.TupleAt(hinted, item)
		if err != nil {
			return false
		}
		ours := heap.Tuple(page[hinted.Item(item).Offset():])
		if ours.Infomask()&heap.XminFrozen == heap.XminFrozen && theirs.Infomask()&heap.XminFrozen != heap.XminFrozen {
			return false // both bits together are no hint
		}
		theirs.SetInfomask(theirs.Infomask() | ours.Infomask()&hints)
	}
	return bytes.Equal(page, hinted)
}

package overlay

import (
	"slices"
	"testing"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

func TestOnlyAddedHintsAreDropped(t *testing.T) {
	const offset, length = pg.BlockSize - 32, 32
	remote := make(pg.Page, pg.BlockSize)
	remote.Init(0)
	remote.SetLower(remote.Lower() + 4)
	remote.SetUpper(offset)
	remote.SetItem(1, pg.NewItemID(offset, pg.LPNormal, length))
	heap.Tuple(remote[offset:]).SetHoff(24)
	heap.Tuple(remote[offset:]).SetInfomask(heap.XmaxInvalid)
	const hinted = heap.XmaxInvalid | heap.XminCommitted
	for name, c := range map[string]struct {
		infomask uint16
		other    int // a further byte that differs; 0: none
		want     bool
	}{
		"committed":  {hinted, 0, true},
		"frozen":     {hinted | heap.XminFrozen, 0, false},
		"cleared":    {heap.XminCommitted, 0, false},
		"locked":     {hinted | heap.XmaxLockOnly, 0, false},
		"LSN":        {hinted, 4, false},
		"checksum":   {hinted, 8, false},
		"command ID": {hinted, offset + 8, false},
	} {
		page := slices.Clone(remote)
		heap.Tuple(page[offset:]).SetInfomask(c.infomask)
		if c.other > 0 {
			page[c.other]++
		}
		if got := addsOnlyHints(page, remote); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

package redo

import (
	"testing"

	"everpage/wal"
	"everpage/wal/pg"
)

// Block numbers count on over the files of a relation: the second begins with block 131072, whose map bits lie in the map's fifth page.
func TestSecondSegment(t *testing.T) {
	const first = pg.SegmentBlocks
	eachMajor(t, func(t *testing.T, major pg.Major) {
		p := heapPage(t, rows(2)...)
		pages := map[pg.PageKey]pg.Page{heapKey(first + 7): p}
		ch := redoAll(t, heapRecord(major, wal.RmHeap, 0x10, deleteMain(1), heapBlockRef(0, heapKey(first+7), nil)), ControlState{}, pages)
		wantVM(t, ch, "4:131079/3 ")
		if len(ch.Pages) != 2 || ch.Pages[0].Key != heapKey(first+7) {
			t.Errorf("%+v", ch.Pages)
		}
		wantLSN(t, p, heapTestLSN)

		// Cut off in the first file: the map keeps five pages, the last one's bits are cleared from the cut on.
		ch = extracted(t, record(major, wal.RmStorage, 0x20, 700, uint32(first-70), someRel, int32(7)), &ControlState{})
		for _, s := range ch.Sizes {
			if s.Op == SizeTruncate && s.Fork.Fork == pg.VMFork && s.Blocks != 5 {
				t.Errorf("the map keeps %d pages", s.Blocks)
			}
		}
		for i := range ch.Pages {
			if d := &ch.Pages[i].Delta; d.Part == PartVMTruncate {
				vm := vmPage()
				if _, err := Apply(vm, d, false); err != nil || ch.Pages[i].Key.Block != 4 {
					t.Fatalf("%+v: %v", ch.Pages[i].Key, err)
				}
				const kept = first - 70 - 4*32672 // blocks of this page, four a byte
				if vm[24+kept/4-1] != 0xFF || vm[24+kept/4] != 0x0F || vm[24+kept/4+1] != 0 {
					t.Errorf("kept %d: % x", kept, vm[24+kept/4-1:24+kept/4+2])
				}
			}
		}
	})
}

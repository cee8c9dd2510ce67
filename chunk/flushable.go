package chunk

import (
	"slices"
	"sync/atomic"

	"everpage/chunk/memtable"
)

// flushable is a memtable with the state that is flushed along with it. It is modified under Store.mu while it is
// active. Once it is frozen, only refs changes.
type flushable struct {
	memtable.Table
	saved int64 // bytes saved by encoding its images
	refs  int   // number of readStates that contain it; guarded by iterators.mu

	// overlapping is set before adding a version that is not newer than all of its lineage's versions in older
	// memtables and tables. Readers must then merge all of these, instead of reading them in turn.
	overlapping atomic.Bool
	// lineages lists those that may have versions here. One is added before its first version.
	lineages atomic.Pointer[[]uint32]

	resumed  bool             // a second writer of a lineage continued in it, so its versions may have gaps
	progress []branchProgress // set when the memtable is frozen
	cover    []pair           // coverage that has changed, in key order; set when the memtable is frozen
}

// addLineage requires Store.mu.
func (f *flushable) addLineage(branch uint32) {
	var list []uint32
	if old := f.lineages.Load(); old != nil {
		list = *old
	}
	f.lineages.Store(new(append(slices.Clip(list), branch)))
}

func (f *flushable) hasLineage(branch uint32) bool {
	list := f.lineages.Load()
	return list != nil && slices.Contains(*list, branch)
}

package chunk

import (
	"sync/atomic"

	"everpage/chunk/memtable"
)

// flushable is a memtable, and what its table will tell beside versions.
type flushable struct {
	memtable.Table
	saved int64 // bytes by which its images are shorter than their pages; under Store.mu
	refs  int   // states that it is part of; under iterators.mu

	// overlapping is set before the first entry that is not newer than everything in older memtables and tables of its branch: then readers must
	// look into all of them, else they may stop at the first base that they meet.
	overlapping atomic.Bool
	resumed     bool             // a second writer of a branch went on: other versions may lie between those of the first and its own
	progress    []branchProgress // set when the memtable is frozen
	cover       []pair           // coverage that has changed, in key order; set when the memtable is frozen
}

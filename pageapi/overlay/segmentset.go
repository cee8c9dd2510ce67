package overlay

import (
	"maps"
	"slices"
	"sync"
)

// segmentSet is a set of relation files. It is safe for concurrent use, and its zero value is empty.
type segmentSet struct {
	mu      sync.Mutex
	members map[segment]struct{}
}

func (set *segmentSet) add(s segment) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.members == nil {
		set.members = map[segment]struct{}{}
	}
	set.members[s] = struct{}{}
}

func (set *segmentSet) remove(s segment) {
	set.mu.Lock()
	defer set.mu.Unlock()
	delete(set.members, s)
}

func (set *segmentSet) list() []segment {
	set.mu.Lock()
	defer set.mu.Unlock()
	return slices.SortedFunc(maps.Keys(set.members), compareSegments)
}

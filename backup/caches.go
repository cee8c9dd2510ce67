package backup

import (
	"context"
	"slices"
	"sync"
)

// Caches bounds the memory used by a node's Sources. The most recently read Source has its own limits, and all others
// together may use the same amount again.
type Caches struct {
	mu     sync.Mutex
	recent []*Source // that may have something; the one that was read last comes first
}

// use notes that s is being read, and empties the caches of those that no longer fit. c may be nil.
func (c *Caches) use(s *Source) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.recent) > 0 && c.recent[0] == s {
		return
	}
	room := int64(maxExtents + maxLayerMemory)
	c.recent = slices.DeleteFunc(c.recent, func(other *Source) bool {
		if other == s {
			return true
		}
		if room -= other.cachedBytes(); room < 0 {
			other.emptyCaches()
		}
		return room < 0
	})
	c.recent = slices.Insert(c.recent, 0, s)
}

// Forget releases a Source that is no longer read.
func (c *Caches) Forget(s *Source) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recent = slices.DeleteFunc(c.recent, func(other *Source) bool { return other == s })
}

func (s *Source) cachedBytes() int64 {
	s.mu.Lock()
	layers := s.layerMemory
	s.mu.Unlock()
	s.extents.mu.Lock()
	defer s.extents.mu.Unlock()
	return layers + s.extents.bytes
}

func (s *Source) emptyCaches() {
	s.mu.Lock()
	clear(s.layers)
	s.layerMemory = 0
	s.mu.Unlock()
	s.extents.mu.Lock()
	defer s.extents.mu.Unlock()
	clear(s.extents.m)
	s.extents.bytes = 0
}

// ReadAhead downloads what scans need next, until ctx ends. It is for a Source without a running ShardRestorer.
func (s *Source) ReadAhead(ctx context.Context) error {
	s.extents.readAhead(ctx)
	return ctx.Err()
}

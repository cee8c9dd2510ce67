package mountserver

import (
	"sync"
	"sync/atomic"
)

// maxCacheStep bounds the bytes by which the files grow before the cache shrinks, and so the work within one write.
const maxCacheStep = 4 << 20

// cacheSizer gives the cache of remote pages the space that a mount's files leave.
type cacheSizer struct {
	budget   *budget
	reserved atomic.Int64 // the share of the limit that hot pages keep, whatever the files take
	files    atomic.Int64 // their bytes when the capacity was last set
	fitting  sync.Mutex
}

// protected returns the bytes of the cache that do not give way.
func (c *cacheSizer) protected(s storage) int64 {
	return max(min(s.HotCacheBytes(), c.budget.share(c.reserved.Load())), c.budget.share(leastCacheShare))
}

// fit sets the capacity.
func (c *cacheSizer) fit() {
	c.fitting.Lock()
	defer c.fitting.Unlock()
	c.fitLocked()
}

func (c *cacheSizer) fitLocked() {
	s := c.budget.storage.Load()
	if s == nil || c.budget.outcome() == lifted {
		return
	}
	files := (*s).FileBytes()
	c.files.Store(files)
	(*s).LimitCache(max(c.budget.share(cacheUpTo)-files, c.protected(*s)))
}

// giveWay is fit if the files have grown. It is part of a write, and so does not wait for another fit, which can take
// long after the limit was reduced.
func (c *cacheSizer) giveWay() {
	s := c.budget.storage.Load()
	grown := s != nil && (*s).FileBytes() > c.files.Load()+min(c.budget.share(1), maxCacheStep)
	if grown && c.fitting.TryLock() {
		defer c.fitting.Unlock()
		c.fitLocked()
	}
}

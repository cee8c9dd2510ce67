// Package pagecache caches reconstructed pages.
package pagecache

import (
	"math/bits"
	"sync"

	"everpage/wal/pg"
)

// ways is the associativity of the cache. With few ways, some sets overflow long before the cache is full.
const ways = 32

// Cache holds at most one version of each page, identified by the LSN of its newest delta or image. A read at a later
// LSN can use it as its base. A Cache is safe for concurrent use, and copies pages in and out.
//
// An entry also records the highest LSN at which it was read. Readable history never changes, so the entry serves all
// reads between the two LSNs. The first argument of each method is a lineage ID, which must never be reused.
type Cache struct {
	sets []set
}

type set struct {
	mu     sync.Mutex
	hand   uint8
	blocks [ways]uint16 // low bits of each slot's block number, to speed up searches
	ways   [ways]slot
}

type slot struct {
	branch    uint64 // lineage ID
	key       pg.PageKey
	lsn       pg.LSN // 0: empty
	upto      pg.LSN // the page is unchanged up to this LSN
	page      pg.Page
	sum       uint16 // pd_checksum, if summed; not stored in page
	summed    bool
	used      bool // referenced since the clock hand last passed
	expensive bool
}

// New returns a cache of about the given size. A size of 0 disables caching.
func New(bytes int64) *Cache {
	return &Cache{sets: make([]set, max(0, (bytes/pg.BlockSize+ways-1)/ways))}
}

// lock locks and returns the page's set, or returns nil if the cache is disabled.
func (c *Cache) lock(branch uint64, key pg.PageKey) *set {
	if len(c.sets) == 0 {
		return nil
	}
	h1, l1 := bits.Mul64(uint64(key.Rel)<<32|uint64(key.Block)^0x9E3779B97F4A7C15, uint64(key.DB)<<32|uint64(key.Spc)^0xD6E8FEB86659FD93)
	h2, l2 := bits.Mul64(h1^l1^0xA0761D6478BD642F, branch<<8^uint64(key.Fork)^0xE7037ED1A0B428DB)
	s := &c.sets[(h2^l2)%uint64(len(c.sets))]
	s.mu.Lock()
	return s
}

func (s *set) find(branch uint64, key pg.PageKey) *slot {
	for i, block := range &s.blocks {
		if w := &s.ways[i]; block == uint16(key.Block) && w.key == key && w.branch == branch && w.lsn != 0 {
			return w
		}
	}
	return nil
}

// Newest returns the LSN of the page's cached version, or 0.
func (c *Cache) Newest(branch uint64, key pg.PageKey) (lsn pg.LSN) {
	s := c.lock(branch, key)
	if s == nil {
		return 0
	}
	defer s.mu.Unlock()
	if w := s.find(branch, key); w != nil {
		lsn = w.lsn
	}
	return lsn
}

// Get copies the page to dst if exactly the version at lsn is cached, and reports whether it is.
func (c *Cache) Get(branch uint64, key pg.PageKey, lsn pg.LSN, dst pg.Page) bool {
	s := c.lock(branch, key)
	if s == nil {
		return false
	}
	defer s.mu.Unlock()
	w := s.find(branch, key)
	if w == nil || w.lsn != lsn {
		return false
	}
	w.used = true
	copy(dst, w.page)
	return true
}

// At copies the page to dst if the cached version is known to be current at an LSN. summed reports whether dst has
// pd_checksum set.
func (c *Cache) At(branch uint64, key pg.PageKey, at pg.LSN, dst pg.Page) (ok, summed bool) {
	s := c.lock(branch, key)
	if s == nil {
		return false, false
	}
	defer s.mu.Unlock()
	w := s.find(branch, key)
	if w == nil || at < w.lsn || at > w.upto {
		return false, false
	}
	w.used = true
	copy(dst, w.page)
	if w.summed {
		dst.SetStoredChecksum(w.sum)
	}
	return true, w.summed
}

// Put caches a version that was expensive to reconstruct.
func (c *Cache) Put(branch uint64, key pg.PageKey, lsn pg.LSN, page pg.Page) {
	c.Keep(branch, key, lsn, lsn, true, page)
}

// Keep offers the cache a page that is unchanged in [lsn, upto]. An expensive page is retained longer. Other pages may
// be rejected in favor of recently used ones.
func (c *Cache) Keep(branch uint64, key pg.PageKey, lsn, upto pg.LSN, expensive bool, page pg.Page) {
	s := c.lock(branch, key)
	if s == nil {
		return
	}
	defer s.mu.Unlock()
	w := s.find(branch, key)
	switch {
	case w == nil:
		if w = s.victim(key, expensive); w == nil {
			return
		}
	case w.lsn == lsn:
		w.upto = max(w.upto, upto)
		return
	case w.lsn > lsn: // a read of the past; prefer the newer version, which flushes also use
		if w.used {
			w.used = false
			return
		}
	}
	if w.page == nil {
		w.page = make(pg.Page, pg.BlockSize)
	}
	*w = slot{branch: branch, key: key, lsn: lsn, upto: upto, page: w.page, expensive: expensive, used: expensive}
	copy(w.page, page)
}

// victim chooses a slot by the clock algorithm, or returns nil. A used page gets a second chance, and an expensive one
// gets a further chance against a cheap page.
func (s *set) victim(key pg.PageKey, expensive bool) *slot {
	for range 2*ways + 1 {
		i := s.hand % ways
		w := &s.ways[i]
		s.hand++
		switch {
		case w.lsn == 0 || !w.used && (expensive || !w.expensive):
			s.blocks[i] = uint16(key.Block)
			return w
		case w.used:
			w.used = false
		default:
			w.expensive = false
		}
		if !expensive && s.hand%ways == 0 {
			return nil // a cheap page gives up when the hand wraps around
		}
	}
	return nil
}

// Sum records the pd_checksum of the version at lsn, if it is cached.
func (c *Cache) Sum(branch uint64, key pg.PageKey, lsn pg.LSN, sum uint16) {
	s := c.lock(branch, key)
	if s == nil {
		return
	}
	defer s.mu.Unlock()
	if w := s.find(branch, key); w != nil && w.lsn == lsn {
		w.sum, w.summed = sum, true
	}
}

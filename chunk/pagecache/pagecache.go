// Package pagecache keeps pages that were made from their versions.
package pagecache

import (
	"math/bits"
	"sync"

	"everpage/wal/pg"
)

// ways is the number of pages whose keys hash to the same set. With few ways some sets overflow long before the cache is full.
const ways = 32

// Cache keeps pages as they were made, each under the version that it is: its newest delta or image. A read of the page at a later LSN starts from it.
//
// Each page also bears the highest LSN that it was read at. What was readable then is complete, so the page is the same at every LSN between its version
// and that one, and a read there needs nothing else.
type Cache struct {
	sets []set
}

type set struct {
	mu     sync.Mutex
	hand   uint8
	blocks [ways]uint16 // the lower bits of each slot's block number: a search reads these first
	ways   [ways]slot
}

type slot struct {
	branch uint64 // the store's id of it: a branch that is made anew has another one
	key    pg.PageKey
	lsn    pg.LSN // 0: empty
	upto   pg.LSN // the page is the same up to here
	page   pg.Page
	sum    uint16 // pd_checksum, which page doesn't have, where summed
	summed bool
	used   bool // since the hand passed
	dear   bool
}

func New(bytes int64) *Cache {
	return &Cache{sets: make([]set, max(0, (bytes/pg.BlockSize+ways-1)/ways))}
}

// lock locks the set that a page belongs to; nil where nothing is kept.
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

// Newest tells which version of the page is kept; 0 if none.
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

// Get copies the version at lsn.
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

// At copies the page as it is at an LSN, if that is known without looking further. summed tells that dst has pd_checksum set.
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

// Put keeps a version that was made.
func (c *Cache) Put(branch uint64, key pg.PageKey, lsn pg.LSN, page pg.Page) {
	c.Keep(branch, key, lsn, lsn, true, page)
}

// Keep keeps a page that is the same from lsn up to another LSN. A page that is not dear takes no place of one that was used lately.
func (c *Cache) Keep(branch uint64, key pg.PageKey, lsn, upto pg.LSN, dear bool, page pg.Page) {
	s := c.lock(branch, key)
	if s == nil {
		return
	}
	defer s.mu.Unlock()
	w := s.find(branch, key)
	switch {
	case w == nil:
		if w = s.victim(key, dear); w == nil {
			return
		}
	case w.lsn == lsn:
		w.upto = max(w.upto, upto)
		return
	case w.lsn > lsn: // someone reads the past; the newer version serves the writer too
		if w.used {
			w.used = false
			return
		}
	}
	if w.page == nil {
		w.page = make(pg.Page, pg.BlockSize)
	}
	*w = slot{branch: branch, key: key, lsn: lsn, upto: upto, page: w.page, dear: dear, used: dear}
	copy(w.page, page)
}

// victim is the slot that a page is to fill. Each page that was used has a second chance, a dear one two.
func (s *set) victim(key pg.PageKey, dear bool) *slot {
	for range 2*ways + 1 {
		i := s.hand % ways
		w := &s.ways[i]
		s.hand++
		switch {
		case w.lsn == 0 || !w.used && (dear || !w.dear):
			s.blocks[i] = uint16(key.Block)
			return w
		case w.used:
			w.used = false
		default:
			w.dear = false
		}
		if !dear && s.hand%ways == 0 {
			return nil // the hand went once around a set of pages that are in use
		}
	}
	return nil
}

// Sum adds the page's pd_checksum to what is kept of it.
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

// Package depths caches the length of each page's delta chain. It only determines when the next image is materialized,
// so a wrong entry costs time or space but never changes a page.
package depths

import (
	"sync/atomic"

	"everpage/chunk/format"
)

// Depth is the number and size of the deltas since a page's last image.
type Depth struct {
	Deltas uint32
	Bytes  uint32
}

// Table caches the depths of one store's pages for all table writers. It has a fixed size, and is set-associative
// because a miss costs a read.
type Table struct {
	slots []atomic.Uint64 // tag (0: empty) << 32 | deltas << 16 | bytes in units of 16, rounded up
	salt  uint64
}

const ways = 4

// New returns an empty table of about the given size.
func New(bytes int64) Table { return Table{slots: make([]atomic.Uint64, max(ways, bytes/8))} }

// Another returns a table for another store that uses the same memory. Call it on the table that was made last.
func (t *Table) Another() Table { return Table{t.slots, t.salt + 0x9E3779B97F4A7C15} }

// slot returns the page's tag and the slot that has it, or else an empty one, or else one to evict.
func (t *Table) slot(p *format.Prefix) (*atomic.Uint64, uint64) {
	h := p.Hash() ^ t.salt
	i, tag := h%uint64(len(t.slots)/ways*ways), h>>32|1
	set := t.slots[i-i%ways:][:ways]
	for k := range set {
		if v := set[k].Load() >> 32; v == tag || v == 0 { // a set fills from its start, and no slot becomes empty again
			return &set[k], tag
		}
	}
	return &t.slots[i], tag
}

// Get returns a page's depth, if it is known.
func (t *Table) Get(p *format.Prefix) (d Depth, ok bool) {
	s, tag := t.slot(p)
	v := s.Load()
	if v>>32 != tag {
		return d, false
	}
	return Depth{uint32(v >> 16 & 0xFFFF), uint32(v&0xFFFF) * 16}, true
}

// Put records a page's depth.
func (t *Table) Put(p *format.Prefix, d Depth) {
	s, tag := t.slot(p)
	s.Store(tag<<32 | uint64(min(d.Deltas, 0xFFFF))<<16 | uint64(min((d.Bytes+15)/16, 0xFFFF)))
}

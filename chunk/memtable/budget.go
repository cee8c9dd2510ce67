package memtable

import "sync/atomic"

// Budget divides the memory for memtables among the stores of a process. A store that is alone fills memtables of the
// full size. No store ever waits for another one: each may always fill its equal share, which is the full size divided
// by the number of stores that have been written to.
//
// Beyond that share, a memtable is due once all stores together have added the full size since it was started, so its
// size is proportional to its store's write rate. While all memtables together hold as much as a single store may, they
// are limited to the equal share. That bounds the total at about twice what a single store holds.
type Budget struct {
	*Pool
	size, most int64

	writers atomic.Int64
	written atomic.Int64 // total bytes added
	held    atomic.Int64 // of these, the bytes in memtables that have not been flushed

	sorted atomic.Pointer[Sorted] // spare buffer for Sort
}

// NewBudget returns a budget for stores that have up to count memtables of the given size each.
func NewBudget(size int64, count int) *Budget {
	return &Budget{Pool: NewPool(size), size: size, most: size * int64(count)}
}

func (b *Budget) equalShare() int64 { return b.size / max(b.writers.Load(), 1) }

// Sort returns the table's contents in key order. The caller passes the result to Recycle when done.
func (b *Budget) Sort(t *Table) *Sorted {
	o := b.sorted.Swap(nil)
	if o == nil {
		o = &Sorted{}
	}
	o.Sort(t)
	return o
}

// Recycle keeps the memory of a result of Sort for the next one.
func (b *Budget) Recycle(o *Sorted) {
	clear(o.Nodes) // do not retain the memtable's nodes
	b.sorted.Store(o)
}

// Share is one store's use of a Budget. Its methods must not be called concurrently.
type Share struct {
	Budget *Budget

	writing  bool
	held     int64 // this store's part of Budget.held
	active   int64 // counted size of the most recently started memtable
	capacity int64 // of that memtable
	began    int64 // Budget.written when it was started
}

// growth limits a memtable's size relative to its predecessor. A table's index and slabs are sized for its capacity, so
// a store that writes little must not get the full size.
const growth = 4

// Start gives a zero Table its memory, before the first Push. It becomes the active memtable.
func (s *Share) Start(t *Table) {
	b := s.Budget
	if !s.writing {
		s.writing = true
		b.writers.Add(1)
	}
	s.capacity = min(max(growth*s.active, b.equalShare()), b.size)
	s.active, s.began = 0, b.written.Load()
	t.Init(s.capacity, b.Pool)
}

// Count records what was added to the active memtable.
func (s *Share) Count(t *Table) {
	if t.Empty() {
		return
	}
	n := t.Size - s.active
	s.active, s.held = t.Size, s.held+n
	s.Budget.written.Add(n)
	s.Budget.held.Add(n)
}

// Limit returns the current size limit of the active memtable.
func (s *Share) Limit() int64 {
	if b := s.Budget; b.held.Load() >= b.most {
		return min(s.capacity, b.equalShare())
	}
	return s.capacity
}

// Due reports whether the active memtable should be flushed, given its effective size.
func (s *Share) Due(bytes int64) bool {
	b := s.Budget
	return bytes >= s.Limit() || bytes >= b.equalShare() && b.written.Load()-s.began >= b.size
}

// Flushed records that a memtable, all of which was counted, no longer needs its memory.
func (s *Share) Flushed(t *Table) {
	s.held -= t.Size
	s.Budget.held.Add(-t.Size)
}

// Close returns the share, including that of memtables that were not flushed.
func (s *Share) Close() {
	if s.writing {
		s.Budget.writers.Add(-1)
	}
	s.Budget.held.Add(-s.held)
	s.writing, s.held = false, 0
}

package memtable

import (
	"sync"
	"sync/atomic"
	"time"
)

// Pool recycles the memory of flushed memtables. Fresh memory would have to be zeroed and faulted in, 32 MiB at a time
// and many times a second. It is safe for concurrent use.
type Pool struct {
	mu      sync.Mutex
	limit   int64 // maximum of kept; the excess is left to Go's garbage collector
	kept    int64
	slab    int // size of pooled value slabs; those of smaller memtables are not pooled
	values  [][]byte
	entries []*[entrySlab]Entry
	nodes   []*[nodeSlab]Node
	buckets [][]atomic.Uint32
	expiry  *time.Timer // empties the pool
}

// keptFor is the time after the last Give at which the pool is emptied.
const keptFor = 10 * time.Second

const (
	entrySlabBytes = entrySlab * 32
	nodeSlabBytes  = nodeSlab * 40
)

// NewPool returns a pool for memtables of the given size.
func NewPool(bytes int64) *Pool { return &Pool{limit: bytes + bytes/2, slab: slabSize(bytes)} }

// Bytes returns the amount of pooled memory.
func (m *Pool) Bytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kept
}

// pop removes and returns the last element of a list. ok is false if it is empty.
func pop[T any](list *[]T) (v T, ok bool) {
	n := len(*list) - 1
	if n < 0 {
		return v, false
	}
	v = (*list)[n]
	var none T
	(*list)[n] = none
	*list = (*list)[:n]
	return v, true
}

// value returns a slab of n bytes with undefined content.
func (m *Pool) value(n int) []byte {
	if n != m.slab {
		return make([]byte, n)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if b, ok := pop(&m.values); ok {
		m.kept -= int64(n)
		return b
	}
	return make([]byte, n)
}

// entry returns a slab of entries with undefined content.
func (m *Pool) entry() *[entrySlab]Entry {
	m.mu.Lock()
	defer m.mu.Unlock()
	if b, ok := pop(&m.entries); ok {
		m.kept -= entrySlabBytes
		return b
	}
	return new([entrySlab]Entry)
}

// node returns a slab of nodes with undefined content.
func (m *Pool) node() *[nodeSlab]Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	if b, ok := pop(&m.nodes); ok {
		m.kept -= nodeSlabBytes
		return b
	}
	return new([nodeSlab]Node)
}

// bucket returns n empty buckets.
func (m *Pool) bucket(n int) []atomic.Uint32 {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, b := range m.buckets {
		if len(b) == n {
			last, _ := pop(&m.buckets)
			if i < len(m.buckets) {
				m.buckets[i] = last
			}
			m.kept -= int64(4 * n)
			clear(b)
			return b
		}
	}
	return make([]atomic.Uint32, n)
}

func (m *Pool) empty() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.kept, m.values, m.entries, m.nodes, m.buckets = 0, nil, nil, nil, nil
}

// Give recycles the memory of a memtable, which must have no readers and must not be used again.
func (m *Pool) Give(r *Table) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.expiry == nil {
		m.expiry = time.AfterFunc(keptFor, m.empty)
	}
	m.expiry.Reset(keptFor)
	room := func(bytes int) bool {
		if m.kept+int64(bytes) > m.limit {
			return false
		}
		m.kept += int64(bytes)
		return true
	}
	// Clear all references, so that a use after Give panics instead of reading another memtable's data.
	for _, t := range []*index{&r.pages, &r.metadata} {
		if t.buckets != nil && room(4*len(t.buckets)) {
			m.buckets = append(m.buckets, t.buckets)
		}
		t.buckets = nil
		for i := 0; i < maxNodeSlabs && t.nodes[i] != nil; i++ {
			if room(nodeSlabBytes) {
				m.nodes = append(m.nodes, t.nodes[i])
			}
			t.nodes[i] = nil
		}
	}
	for i := 0; i < maxEntrySlabs && r.entries[i] != nil; i++ {
		if room(entrySlabBytes) {
			m.entries = append(m.entries, r.entries[i])
		}
		r.entries[i] = nil
	}
	for i, b := range r.slabs[:r.nslabs] {
		if len(b) == m.slab && room(len(b)) {
			m.values = append(m.values, b)
		}
		r.slabs[i] = nil
	}
	r.free = 0
}

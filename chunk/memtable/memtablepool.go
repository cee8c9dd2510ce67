package memtable

import (
	"sync"
	"sync/atomic"
	"time"
)

// Pool keeps what memtables that have left lay in, for those to come: fresh memory must be zeroed and its pages faulted in, 32 MiB of it many times a second.
// Whoever knows that a memtable has no readers any more gives it back.
type Pool struct {
	mu      sync.Mutex
	limit   int64 // bytes that are kept at most; what is given back beyond it is the collector's
	kept    int64
	slab    int // size of the values that are kept; smaller memtables have smaller ones
	values  [][]byte
	entries []*[entrySlab]Entry
	nodes   []*[nodeSlab]Node
	buckets [][]atomic.Uint32
	expiry  *time.Timer // empties the pool
}

// keptFor is how long after the last memtable was given back the pool is emptied.
const keptFor = 10 * time.Second

const (
	entrySlabBytes = entrySlab * 32
	nodeSlabBytes  = nodeSlab * 40
)

// NewPool makes a pool for memtables of so many bytes.
func NewPool(bytes int64) *Pool { return &Pool{limit: bytes + bytes/2, slab: slabSize(bytes)} }

// Bytes is what is kept now.
func (m *Pool) Bytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kept
}

// pop takes the last of a list, which has nothing for a nil.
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

// value is a slab of n bytes, whose content is undefined.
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

// entry is a slab of entries, whose content is undefined.
func (m *Pool) entry() *[entrySlab]Entry {
	m.mu.Lock()
	defer m.mu.Unlock()
	if b, ok := pop(&m.entries); ok {
		m.kept -= entrySlabBytes
		return b
	}
	return new([entrySlab]Entry)
}

// node is a slab of nodes, whose content is undefined.
func (m *Pool) node() *[nodeSlab]Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	if b, ok := pop(&m.nodes); ok {
		m.kept -= nodeSlabBytes
		return b
	}
	return new([nodeSlab]Node)
}

// bucket is n buckets that are empty.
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

// Give takes the memory of a memtable that nobody looks at any more.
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
	// The memtable loses all of it, so that whoever looks at it against the rules fails, and reads nothing that is another memtable's.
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

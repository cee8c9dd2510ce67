// Package memtable buffers the page store's newest versions in memory, and sorts them for a flush.
package memtable

import (
	"iter"
	"math/bits"
	"slices"
	"sync/atomic"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// Table is a memtable. It allows one writer at a time and any number of lock-free readers: entries and nodes are
// initialized before an atomic store publishes them, and entries are immutable.
//
// The writer must ensure that the LSNs of a lineage never decrease within a Table. The entries of an object thus form a
// list in descending LSN order.
type Table struct {
	pool            *Pool
	pages, metadata index
	entries         [maxEntrySlabs]*[entrySlab]Entry
	nentries        uint32
	slabs           [maxValueSlabs][]byte
	nslabs          int
	free            int // unused bytes in slabs[filling]
	filling         int
	slabBytes       int
	Size            int64 // in bytes; not safe for lock-free readers
}

const (
	entrySlab     = 4096
	maxEntrySlabs = 1024
	nodeSlab      = 4096
	maxNodeSlabs  = 1024
	maxValueSlabs = 2048
	MaxValue      = 1<<28 - 1 // maximum length of a sealed value
)

// Entry is one version. Entries are numbered from 1, and 0 means none.
//
// Every laneStep-th entry of an object is also in an express lane, whose skew-binary jump pointers make a search
// logarithmic.
type Entry struct {
	LSN   pg.LSN
	Value Ref
	Older uint32
	jump  uint32 // in the lane: an older entry of the lane
	depth uint32 // in the lane: the number of older lane entries
	node  uint32 // number of its node, with the metadataNode bit for the metadata index
}

const laneStep = 16

const metadataNode = 1 << 31

// Ref locates a value: kind << 59 | slab << 48 | offset << 28 | length.
type Ref uint64

// Kind returns the first byte of the value.
func (v Ref) Kind() uint8 { return uint8(v >> 59) }

// Length returns the length of the sealed value.
func (v Ref) Length() uint32 { return uint32(v & (1<<28 - 1)) }

// Node is one object with its newest entry.
type Node struct {
	Prefix format.Prefix
	chain  uint32 // the next node of the bucket, counted from 1
	head   atomic.Uint32
	count  uint32 // number of entries; not for lock-free readers
	lane   uint32 // newest lane entry; not for lock-free readers
}

// index finds nodes by prefix.
type index struct {
	buckets []atomic.Uint32
	nodes   [maxNodeSlabs]*[nodeSlab]Node
	n       atomic.Uint32
}

func slabSize(tableBytes int64) int { return int(min(1<<20, max(tableBytes/16, 32<<10))) }

// Init sizes the table for about the given number of bytes. It must precede the first Push, and may run concurrently
// with readers, which find the table empty.
func (r *Table) Init(bytes int64, mem *Pool) {
	r.pool, r.slabBytes = mem, slabSize(bytes)
	n := 1 << max(6, bits.Len64(uint64(bytes/256)))
	r.pages.buckets = mem.bucket(n)
	r.metadata.buckets = mem.bucket(max(64, n/2))
}

func (r *Table) index(p *format.Prefix) *index {
	if p.IsMetadata() {
		return &r.metadata
	}
	return &r.pages
}

// Full reports whether the table has run out of entries, nodes or slabs. Push must not be called then.
func (r *Table) Full() bool {
	return r.nentries >= entrySlab*maxEntrySlabs-1 || r.nslabs >= maxValueSlabs-1 ||
		r.pages.n.Load() >= nodeSlab*maxNodeSlabs-1 || r.metadata.n.Load() >= nodeSlab*maxNodeSlabs-1
}

// Empty reports whether the table has no entries. Only the writer may call it.
func (r *Table) Empty() bool { return r.nentries == 0 }

// alloc makes room for a value of n bytes.
func (r *Table) alloc(n int) (buf []byte, ref Ref) {
	if n > r.free {
		if n > r.slabBytes/4 {
			r.slabs[r.nslabs] = make([]byte, n)
			r.nslabs++
			r.Size += int64(n)
			return r.slabs[r.nslabs-1], Ref(r.nslabs-1)<<48 | Ref(n)
		}
		r.slabs[r.nslabs] = r.pool.value(r.slabBytes)
		r.free, r.filling = r.slabBytes, r.nslabs
		r.nslabs++
	}
	off := r.slabBytes - r.free
	buf = r.slabs[r.filling][off : off+n]
	r.free -= n
	r.Size += int64(n)
	return buf, Ref(r.filling)<<48 | Ref(off)<<28 | Ref(n)
}

// Value returns a sealed value. It aliases the table's memory and is valid until Pool.Give.
func (r *Table) Value(ref Ref) []byte {
	off := ref >> 28 & (1<<20 - 1)
	return r.slabs[ref>>48&(1<<11-1)][off : off+ref&(1<<28-1)]
}

// Prefetch starts loading a value into the CPU cache. Values are stored in arrival order, so reading them in key order
// would miss the cache almost every time.
func (r *Table) Prefetch(ref Ref) { prefetch(r.Value(ref)) }

// Entry returns entry number i, which must not be 0.
func (r *Table) Entry(i uint32) *Entry { return &r.entries[(i-1)/entrySlab][(i-1)%entrySlab] }

func (t *index) node(i uint32) *Node { return &t.nodes[(i-1)/nodeSlab][(i-1)%nodeSlab] }

// Touch loads the index nodes for the given page hashes into the CPU cache. Its control flow does not depend on the
// loaded data, so the cache misses overlap. Only the writer may call it.
func (r *Table) Touch(hashes []uint64) {
	t := &r.pages
	if t.n.Load() == 0 {
		return
	}
	for _, h := range hashes {
		i := t.buckets[h&uint64(len(t.buckets)-1)].Load()
		t.node(i + (i-1)>>31).head.Load() // node 1 for an empty bucket
	}
}

func (t *index) find(p *format.Prefix, h uint64) (*Node, uint32) {
	for i := t.buckets[h&uint64(len(t.buckets)-1)].Load(); i != 0; {
		n := t.node(i)
		if n.Prefix.Equal(p) {
			return n, i
		}
		i = n.chain
	}
	return nil, 0
}

// Push adds the newest version of an object; h must be p.Hash(). It copies the value and appends the checksum. The
// value's kind must be below 32.
func (r *Table) Push(p *format.Prefix, h uint64, lsn pg.LSN, value []byte) {
	t := r.index(p)
	n, number := t.find(p, h)
	fresh := n == nil
	if fresh {
		k := t.n.Load()
		number = k + 1
		if t.nodes[k/nodeSlab] == nil {
			t.nodes[k/nodeSlab] = r.pool.node()
		}
		n = &t.nodes[k/nodeSlab][k%nodeSlab]
		n.Prefix, n.count, n.lane = *p, 0, 0
		n.head.Store(0)
	}
	dst, ref := r.alloc(len(value) + format.ValueTail)
	format.SealCopy(p, lsn, dst, value)
	i := r.nentries
	if r.entries[i/entrySlab] == nil {
		r.entries[i/entrySlab] = r.pool.entry()
	}
	r.nentries++
	e := &r.entries[i/entrySlab][i%entrySlab]
	if t == &r.metadata {
		number |= metadataNode
	}
	*e = Entry{LSN: lsn, Value: ref | Ref(value[0])<<59, Older: n.head.Load(), node: number}
	if n.count%laneStep == 0 {
		if n.lane != 0 {
			r.jump(e, n.lane)
		}
		n.lane = i + 1
	}
	n.count++
	n.head.Store(i + 1)
	r.Size += 32
	if fresh {
		b := &t.buckets[h&uint64(len(t.buckets)-1)]
		n.chain = b.Load()
		k := t.n.Add(1)
		b.Store(k)
		r.Size += 48
	}
}

// jump sets the jump pointer of e, which follows entry top in the lane.
func (r *Table) jump(e *Entry, top uint32) {
	o := r.Entry(top)
	e.depth, e.jump = o.depth+1, top
	if o.jump != 0 {
		if j := r.Entry(o.jump); j.jump != 0 && o.depth-j.depth == j.depth-r.Entry(j.jump).depth {
			e.jump = j.jump
		}
	}
}

// Seek returns the number of an object's newest entry at or below lsn, or 0. h must be p.Hash().
func (r *Table) Seek(p *format.Prefix, h uint64, lsn pg.LSN) uint32 {
	t := r.index(p)
	if t.n.Load() == 0 { // Init may be running
		return 0
	}
	n, _ := t.find(p, h)
	if n == nil {
		return 0
	}
	return r.descend(n.head.Load(), lsn)
}

func (r *Table) descend(i uint32, lsn pg.LSN) uint32 {
	for i != 0 {
		e := r.Entry(i)
		if e.LSN <= lsn {
			return i
		}
		if e.jump != 0 && r.Entry(e.jump).LSN > lsn {
			i = e.jump
		} else {
			i = e.Older
		}
	}
	return 0
}

// PagesChanged yields the pages of a lineage that have a version in (after, at], in no particular order.
func (r *Table) PagesChanged(branch uint32, after, at pg.LSN) iter.Seq[*format.Prefix] {
	return func(yield func(*format.Prefix) bool) {
		for i := range r.pages.n.Load() {
			n := r.pages.node(i + 1)
			if n.Prefix.Branch() != branch {
				continue
			}
			if e := r.descend(n.head.Load(), at); e != 0 && r.Entry(e).LSN > after && !yield(&n.Prefix) {
				return
			}
		}
	}
}

// MetadataWithin returns the metadata objects in [lo, hi), in key order.
func (r *Table) MetadataWithin(lo, hi *format.Prefix) []*Node {
	t := &r.metadata
	var out []*Node
	for i := uint32(1); i <= t.n.Load(); i++ {
		if n := t.node(i); n.Prefix.Compare(lo) >= 0 && n.Prefix.Compare(hi) < 0 {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(x, y *Node) int { return x.Prefix.Compare(&y.Prefix) })
	return out
}

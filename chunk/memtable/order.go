package memtable

import (
	"cmp"
	"encoding/binary"
	"slices"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// Version is one version in a Sorted.
type Version struct {
	LSN   pg.LSN
	Value Ref
}

// Sorted lists a memtable's objects in key order, and the versions of each newest first.
type Sorted struct {
	Nodes    []*Node
	Starts   []uint32 // index in Versions of each object's first version, followed by len(Versions)
	Versions []Version
	Pages    int // number of objects that are pages; they come first

	items []orderItem // scratch
	next  []uint32
}

type orderItem struct {
	a, b, c uint64
	number  uint32
}

// Sort fills o from a memtable that is no longer written to. It distributes the entries in one sequential pass, because
// following each object's list would miss the CPU cache at every step.
func (o *Sorted) Sort(r *Table) {
	o.Nodes, o.Starts = o.Nodes[:0], o.Starts[:0]
	pages, small := r.pages.n.Load(), r.metadata.n.Load()
	o.next = slices.Grow(o.next[:0], int(pages+small))[:pages+small]
	total := uint32(0)
	add := func(t *index, n, offset uint32) {
		o.items = slices.Grow(o.items[:0], int(n))[:n]
		for i := range o.items {
			p := &t.node(uint32(i) + 1).Prefix
			o.items[i] = orderItem{binary.BigEndian.Uint64(p[0:]), binary.BigEndian.Uint64(p[8:]), binary.BigEndian.Uint64(p[format.PrefixLen-8:]), uint32(i) + 1}
		}
		slices.SortFunc(o.items, func(x, y orderItem) int {
			if x.a != y.a {
				return cmp.Compare(x.a, y.a)
			}
			if x.b != y.b {
				return cmp.Compare(x.b, y.b)
			}
			return cmp.Compare(x.c, y.c)
		})
		for i := range o.items {
			n := t.node(o.items[i].number)
			o.Nodes, o.Starts = append(o.Nodes, n), append(o.Starts, total)
			o.next[offset+o.items[i].number-1] = total
			total += n.count
		}
	}
	add(&r.pages, pages, 0)
	add(&r.metadata, small, pages)
	o.Starts = append(o.Starts, total)
	o.Pages = int(pages)
	o.Versions = slices.Grow(o.Versions[:0], int(total))[:total]
	for i := r.nentries; i > 0; i-- {
		e := r.Entry(i)
		n := e.node - 1
		if e.node&metadataNode != 0 {
			n = pages + e.node&^metadataNode - 1
		}
		o.Versions[o.next[n]] = Version{e.LSN, e.Value}
		o.next[n]++
	}
}

// Of returns the versions of object i, newest first. Of several with the same LSN, it keeps the last written. It
// removes the others in place, so it must be called only once for each object.
func (o *Sorted) Of(i int) []Version {
	v := o.Versions[o.Starts[i]:o.Starts[i+1]]
	for k := 1; k < len(v); k++ {
		if v[k].LSN == v[k-1].LSN {
			return slices.CompactFunc(v, func(x, y Version) bool { return x.LSN == y.LSN })
		}
	}
	return v
}

// Split divides the objects into at most n ranges of similar size in bytes, and returns their end indexes.
func (o *Sorted) Split(n int) []int {
	if n == 1 {
		return []int{len(o.Nodes)}
	}
	cost := func(i int) (sum int64) {
		for _, v := range o.Versions[o.Starts[i]:o.Starts[i+1]] {
			sum += int64(v.Value.Length()) + 100
		}
		return sum
	}
	total := int64(0)
	for i := range o.Nodes {
		total += cost(i)
	}
	var ends []int
	sum := int64(0)
	for i := range o.Nodes {
		sum += cost(i)
		if k := len(ends) + 1; k < n && sum >= total*int64(k)/int64(n) && i+1 < len(o.Nodes) {
			ends = append(ends, i+1)
		}
	}
	return append(ends, len(o.Nodes))
}

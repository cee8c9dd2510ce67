package memtable

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

type version struct {
	lsn   pg.LSN
	value []byte
}

type object struct {
	prefix   format.Prefix
	versions []version // oldest first
}

// fill pushes random versions, some of them with equal LSNs and some larger than a slab. It returns them in key order.
func fill(r *Table, seed uint64) []*object {
	random := rand.New(rand.NewPCG(seed, 0))
	var objects []*object
	for i := range uint32(300) {
		key := pg.PageKey{Spc: 1663, DB: i % 3, Rel: i, Block: i % 7}
		objects = append(objects, &object{prefix: format.PagePrefix(1, 0, key)})
		if i%10 == 0 {
			objects = append(objects, &object{prefix: format.SizePrefix(1, key.RelFork)})
		}
	}
	lsn := pg.LSN(1)
	for i := range 10000 {
		o := objects[0] // a long chain, which is searched by jump pointers
		if i < len(objects) {
			o = objects[len(objects)-1-i]
		} else if i%2 == 0 {
			o = objects[random.IntN(len(objects))]
		}
		value := bytes.Repeat([]byte{byte(random.IntN(32))}, format.ValueHead+random.IntN(20))
		if i%2500 == 0 {
			value = bytes.Repeat(value, 40<<10/len(value))
		}
		lsn += pg.LSN(random.IntN(3))
		r.Push(&o.prefix, o.prefix.Hash(), lsn, value)
		if n := len(o.versions); n > 0 && o.versions[n-1].lsn == lsn {
			o.versions = o.versions[:n-1] // the last one written wins
		}
		o.versions = append(o.versions, version{lsn, value})
	}
	slices.SortFunc(objects, func(a, b *object) int { return a.prefix.Compare(&b.prefix) })
	return objects
}

func (o *object) check(t *testing.T, r *Table, got Version, want version) {
	t.Helper()
	sealed := r.Value(got.Value)
	if got.LSN != want.lsn || got.Value.Kind() != want.value[0] || !bytes.Equal(sealed[:len(sealed)-format.ValueTail], want.value) ||
		!format.Sealed(o.prefix.AppendKey(nil, want.lsn), sealed) {
		t.Fatalf("%s: got %.30x at %s, want %.30x at %s", o.prefix, sealed, got.LSN, want.value, want.lsn)
	}
}

// The later tables reuse the memory of the earlier ones, whose content must not show.
func TestAgainstModel(t *testing.T) {
	pool := NewPool(1 << 20)
	var sorted Sorted
	for seed := range uint64(3) {
		r := &Table{}
		r.Init(16<<10, pool) // fewer buckets than objects
		objects := fill(r, seed)
		sorted.Sort(r)
		if len(sorted.Nodes) != len(objects) || sorted.Pages != 300 {
			t.Fatalf("sorted %d objects with %d pages, want %d with 300", len(sorted.Nodes), sorted.Pages, len(objects))
		}
		for i, o := range objects {
			inOrder := sorted.Of(i)
			if sorted.Nodes[i].Prefix != o.prefix || len(inOrder) != len(o.versions) {
				t.Fatalf("object %d is %s with %d versions, want %s with %d", i, sorted.Nodes[i].Prefix, len(inOrder), o.prefix, len(o.versions))
			}
			if found := r.Seek(&o.prefix, o.prefix.Hash(), o.versions[0].lsn-1); found != 0 {
				t.Fatalf("%s has a version before its first", o.prefix)
			}
			for k, want := range o.versions {
				o.check(t, r, inOrder[len(inOrder)-1-k], want)
				last := ^pg.LSN(0)
				if k+1 < len(o.versions) {
					last = o.versions[k+1].lsn - 1
				}
				for _, at := range []pg.LSN{want.lsn, last} {
					found := r.Seek(&o.prefix, o.prefix.Hash(), at)
					if found == 0 {
						t.Fatalf("%s has no version at %s", o.prefix, at)
					}
					o.check(t, r, Version{r.Entry(found).LSN, r.Entry(found).Value}, want)
				}
			}
		}
		metadata := objects[sorted.Pages:]
		if got := r.MetadataWithin(&metadata[2].prefix, &metadata[5].prefix); !slices.EqualFunc(got, metadata[2:5], func(n *Node, o *object) bool { return n.Prefix == o.prefix }) {
			t.Errorf("MetadataWithin returned %d objects, want the 3 from %s on, in order", len(got), metadata[2].prefix)
		}
		if ends := sorted.Split(4); len(ends) != 4 || ends[3] != len(objects) || !slices.IsSorted(ends) {
			t.Errorf("%d objects are split at %v", len(objects), ends)
		}
		if pool.Give(r); pool.Bytes() == 0 || pool.Bytes() > pool.limit {
			t.Errorf("the pool keeps %d bytes, and its limit is %d", pool.Bytes(), pool.limit)
		}
	}
}

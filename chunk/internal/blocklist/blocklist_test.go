package blocklist

import (
	"math/rand/v2"
	"slices"
	"testing"

	"everpage/wal/pg"
)

// A union is complete exactly if no list of the range is missing. Then it has every block written in the range, and none
// from more than a step away.
func TestUnionCoversItsRange(t *testing.T) {
	const step, start, size = 1000, 5000, 300
	type write struct {
		lsn   pg.LSN
		rel   pg.Oid
		block pg.BlockNumber
	}
	type stored struct {
		lsn  pg.LSN
		list []byte
	}
	rng, b := rand.New(rand.NewPCG(1, 2)), Builder{Step: step}
	rels := []pg.Oid{1259, 1259 + 61, 1259 + 122, 4_000_000_000} // three of them share a slot
	var writes []write
	var lists []stored
	for lsn := pg.LSN(start); lsn < start+50*step; lsn += 10 {
		if b.Due(lsn) {
			if list := b.Next(lsn); list != nil {
				lists = append(lists, stored{lsn, slices.Clone(list)})
			}
		}
		for range rng.IntN(3) {
			w := write{lsn, rels[rng.IntN(len(rels))], rng.Uint32N(1 << rng.IntN(10))}
			b.Add(w.rel, w.block)
			writes = append(writes, w)
		}
	}
	const missing = start + 20*step // the first LSN of a list
	lists = slices.DeleteFunc(lists, func(s stored) bool { return s.lsn == missing+step })
	for range 2000 {
		after := pg.LSN(start + rng.IntN(500)*100 - rng.IntN(2))
		at := after + pg.LSN(1+rng.IntN(30)*100)
		rel, lo := rels[rng.IntN(len(rels))], rng.Uint32N(2)*70
		u := NewUnion(after, at, map[pg.Oid]uint32{rel: size})
		for _, s := range slices.Backward(lists) {
			if more, err := u.Add(s.lsn, s.list); err != nil {
				t.Fatal(err)
			} else if !more {
				break
			}
		}
		covered := after+1 >= start+step && at < start+49*step && (at < missing || after+1 >= missing+step)
		if u.Complete() != covered {
			t.Fatalf("(%d, %d] is complete: %t", after, at, u.Complete())
		}
		var want []pg.BlockNumber
		for _, w := range writes {
			if w.rel == rel && w.block >= lo && w.block < size && w.lsn/step >= (after+1)/step && w.lsn/step <= at/step {
				want = append(want, w.block)
			}
		}
		slices.Sort(want)
		if got := slices.Collect(u.Blocks(rel, lo, size)); covered && !slices.Equal(got, slices.Compact(want)) {
			t.Fatalf("(%d, %d] has the blocks %v of %d, want %v", after, at, got, rel, want)
		}
	}
}

func TestMalformedListIsAnError(t *testing.T) {
	for _, list := range [][]byte{nil, {0}, {1, 7}, {1, 7, 2, 0}, {1, 7, 1, 0x80}, {1, 7, 1, 1}} {
		if _, err := NewUnion(5, 6, map[pg.Oid]uint32{7: 10}).Add(10, list); err == nil {
			t.Errorf("%v was accepted", list)
		}
	}
}

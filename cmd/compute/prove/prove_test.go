package prove

import (
	"slices"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// Every part of the window has its turn, both ends included, and nothing outside of it.
func TestMoment(t *testing.T) {
	r := randtest.New(t)
	const from, to = pg.LSN(1000), pg.LSN(1009)
	seen := map[pg.LSN]int{}
	for range 2000 {
		at := Moment(r, from, to)
		if at < from || at > to {
			t.Fatalf("%s is not between %s and %s", at, from, to)
		}
		seen[at]++
	}
	if len(seen) != 10 {
		t.Errorf("only %d of 10 LSNs were chosen: %v", len(seen), seen)
	}
	if at := Moment(r, from, from); at != from {
		t.Errorf("%s in a window that has only %s", at, from)
	}
}

// A sample reads no more than it may, has each relation at most once, and all of them if there is room.
func TestSample(t *testing.T) {
	r := randtest.New(t)
	for range 2000 {
		all := make([]Relation, r.IntN(30))
		whole := int64(0)
		for i := range all {
			all[i] = Relation{OID: string(rune('A' + i)), Index: r.IntN(2) == 0, Bytes: r.Int64N(1<<r.IntN(12)) * pg.BlockSize, Beside: r.Int64N(1<<r.IntN(12)) * pg.BlockSize}
			if all[i].Bytes > 0 {
				whole += all[i].Bytes + all[i].Beside
			}
		}
		limit := r.Int64N(2*whole + 1)
		read, seen := int64(0), map[string]bool{}
		for _, p := range Sample(r, all, limit) {
			if seen[p.OID] || p.Bytes == 0 || !p.Index && (p.First < 0 || p.Last < p.First || p.Last >= p.Bytes/pg.BlockSize) {
				t.Fatalf("%+v", p)
			}
			seen[p.OID] = true
			read += p.reads()
		}
		if read > limit || limit >= whole && read != whole {
			t.Fatalf("the sample reads %d of %d bytes, and may read %d", read, whole, limit)
		}
	}
	// A table that is larger than the sample is not left out: any of its blocks may be in it.
	first := map[bool]bool{}
	for range 200 {
		sample := Sample(r, []Relation{{OID: "1", Bytes: 1 << 30}}, 1<<20)
		if len(sample) != 1 || sample[0].reads() != 1<<19 {
			t.Fatalf("%+v", sample)
		}
		first[sample[0].First < 1<<16] = true
	}
	if len(first) != 2 {
		t.Error("always the same half of the table is checked")
	}
}

func TestUnreadBlocks(t *testing.T) {
	want := pg.RelFork{RelFileLocator: pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384}}
	for failure, blocks := range map[string][]pg.BlockNumber{
		`shop.public.t: ERROR: could not read block 131073 in file "base/5/16384.1": Input/output error (SQLSTATE 58030)`: {131073},
		`shop.public.t: ERROR: could not read blocks 7..9 in file "base/5/16384": Input/output error (SQLSTATE 58030)`:    {7, 8, 9},
		`shop.public.t: ERROR: could not read block 7 in file "base/5/16384": read only 0 of 8192 bytes (SQLSTATE XX001)`: nil,
		`shop.public.t: ERROR: invalid page in block 7 of relation base/5/16384 (SQLSTATE XX001)`:                         nil,
	} {
		if fork, got := UnreadBlocks(failure); !slices.Equal(got, blocks) || got != nil && fork != want {
			t.Errorf("%s: blocks %v of %s, want %v", failure, got, fork, blocks)
		}
	}
}

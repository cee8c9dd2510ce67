package activity

import (
	"math"
	"reflect"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal"
	"everpage/wal/pg"
)

func record(end pg.LSN, length int, rels ...uint32) *wal.Record {
	r := &wal.Record{Rmgr: wal.RmHeap, End: end, TotalLength: uint32(length)}
	for i, rel := range rels {
		r.Blocks = append(r.Blocks, wal.Block{ID: uint8(i), Spc: 1663, DB: 5, Rel: rel})
	}
	return r
}

func TestImagesCountForTheirRelation(t *testing.T) {
	var m Minute
	m.Reset(7, 100, true)
	r := record(200, 1000, 1, 2)
	r.Blocks[1].HasImage, r.Blocks[1].Image.Data = true, make([]byte, 600)
	m.Record(r)
	m.Record(record(300, 50))
	want := []Relation{
		{r.Blocks[0].RelFileLocator, Count{Records: 1, Bytes: 400}},
		{r.Blocks[1].RelFileLocator, Count{Bytes: 600, Images: 600}},
	}
	SortBusiest(m.Relations)
	if m.Relations[0] != want[1] || m.Relations[1] != want[0] {
		t.Errorf("%+v, want %+v", m.Relations, want)
	}
	if k := m.Kinds[0]; len(m.Kinds) != 1 || k.Count != (Count{Records: 2, Bytes: 1050, Images: 600}) {
		t.Errorf("%+v", m.Kinds)
	}
}

// What is counted in pieces, each of them stored and read again, comes to the same sums as one that is not; the busiest relations are named.
func TestPiecesMakeTheWhole(t *testing.T) {
	r := randtest.New(t)
	var whole, piece Minute
	whole.Reset(7, 100, true)
	sum := &Minute{}
	sum.Reset(7, 100, true)
	piece.Reset(7, 100, true)
	const busy = 3
	for i := range 100_000 {
		rel := uint32(r.IntN(40_000) + 100)
		if i%10 == 0 {
			rel = busy
		}
		rec := record(pg.LSN(200+i), r.IntN(500), rel)
		whole.Record(rec)
		piece.Record(rec)
		if r.IntN(200) == 0 {
			sum.Merge(&piece)
			piece.Reset(7, sum.End(), true)
		}
		if r.IntN(5000) == 0 {
			if sum = sum.Unfinished().Minute(); sum == nil {
				t.Fatal("a stored minute can't be read")
			}
		}
	}
	sum.Merge(&piece)
	if !reflect.DeepEqual(sum.Kinds, whole.Kinds) || sum.From != whole.From || sum.To != whole.To || len(sum.Relations) > most {
		t.Errorf("%d relations, %+v from %s to %s; want %+v from %s to %s", len(sum.Relations), sum.Kinds, sum.From, sum.To, whole.Kinds, whole.From, whole.To)
	}
	total := sum.Rest
	for _, r := range sum.Relations {
		total.Add(r.Count)
	}
	if total != whole.Kinds[0].Count {
		t.Errorf("relations have %+v, all WAL is %+v", total, whole.Kinds)
	}
	SortBusiest(sum.Relations)
	SortBusiest(whole.Relations)
	if sum.Relations[0] != whole.Relations[0] || sum.Relations[0].Rel != busy {
		t.Errorf("the busiest is %+v, want %+v", sum.Relations[0], whole.Relations[0])
	}
}

func TestStoredMinutes(t *testing.T) {
	for _, n := range []int{0, 1, 50, Busiest, 3 * Busiest} {
		var m, got Minute
		m.Reset(-7, 1<<40, true)
		for i := range n {
			rec := record(pg.LSN(1<<40+i+1), 100+i, uint32(math.MaxUint32-i))
			rec.Blocks[0].DB = uint32(i % 3)
			m.Record(rec)
		}
		kinds, relations := m.AppendKinds(nil), m.AppendRelations(nil)
		if err := got.DecodeKinds(kinds); err != nil {
			t.Fatal(err)
		}
		if err := got.DecodeRelations(relations); err != nil {
			t.Fatal(err)
		}
		if got.Number != m.Number || got.From != m.From || got.To != m.To || len(got.Relations) != min(n, Busiest) || len(relations) > 25_000 {
			t.Errorf("of %d relations %d came back, in %d bytes: %+v", n, len(got.Relations), len(relations), got.Number)
		}
		SortBusiest(got.Relations)
		SortBusiest(m.Relations)
		for i := range got.Relations {
			if got.Relations[i] != m.Relations[i] {
				t.Fatalf("relation %d is %+v, was %+v", i, got.Relations[i], m.Relations[i])
			}
		}
		for i := range min(len(kinds), 20) {
			if got.DecodeKinds(kinds[:i]) == nil {
				t.Errorf("%d bytes of %d were taken for a minute", i, len(kinds))
			}
		}
	}
}

// A later release may store minutes in another way: then they are not known, and nothing else is affected.
func TestMinuteOfAnotherRelease(t *testing.T) {
	u := minute(7, 1, 2, 3, 4).Unfinished()
	u.Kinds[0]++
	if m := u.Minute(); m != nil {
		t.Errorf("it was read as %+v", m)
	}
}

func TestMinutesFollowCommits(t *testing.T) {
	for _, c := range []struct {
		at, next int64
		want     bool
	}{{10, 10, false}, {10, 11, true}, {10, 9, false}, {10, 8, true}, {10, 5000, true}} {
		if got := Follows(c.at, c.next); got != c.want {
			t.Errorf("%d after %d: %t", c.next, c.at, got)
		}
	}
	for _, n := range []int64{-1, 0, 1, 14_000_000} {
		if NumberOf(TimeOf(n)) != n || NumberOf(TimeOf(n+1)-1) != n {
			t.Errorf("minute %d is not where it is", n)
		}
	}
}

func BenchmarkRecord(b *testing.B) {
	var m Minute
	var recs []*wal.Record
	for i := range 16 {
		recs = append(recs, record(pg.LSN(i+1), 100, uint32(16384+i*3)))
	}
	b.ReportAllocs()
	for i := range b.N {
		m.Record(recs[i%16])
	}
}

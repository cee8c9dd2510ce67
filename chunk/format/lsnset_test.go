package format

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// A set intersects every range that includes one of its units, in both encodings and after being merged into another.
func TestLSNSetIsASuperset(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		var set, merged lsnSet
		var added []uint64
		width := uint64(1) << rng.IntN(64-unitShift)
		for range rng.IntN(1 << rng.IntN(10)) {
			added = append(added, rng.Uint64N(width))
			set.add(added[len(added)-1])
		}
		merged.add(rng.Uint64N(width))
		merged.addSet(&set)
		for _, s := range []*lsnSet{&set, &merged} {
			prop, ok := bytes.CutPrefix(s.encode([]byte("before")), []byte("before"))
			if !ok {
				t.Fatalf("encoded as %x", prop)
			}
			for _, unit := range added {
				reach := uint64(1) << rng.IntN(12)
				f := lsnSetFilter{unit - min(unit, rng.Uint64N(reach)), unit + rng.Uint64N(reach)}
				if ok, err := f.Intersects(prop); !ok || err != nil {
					t.Fatalf("%x has unit %d, but does not intersect %v: %v", prop, unit, f, err)
				}
			}
		}
	}
}

// Every page has versions before and after the range, so an interval excludes nothing. The set skips most blocks, and
// tables that were written without it still give all changes.
func TestChangedInSkipsBlocks(t *testing.T) {
	const pages, after, at = 20_000, 100 << 20, 101 << 20
	search := func(collectors ...func() pebble.BlockPropertyCollector) (changed []pg.BlockNumber, visited int) {
		opt := &pebble.Options{FS: vfs.NewMem(), Comparer: Comparer, BlockPropertyCollectors: collectors, FormatMajorVersion: pebble.FormatTableFormatV6}
		opt.Levels[0].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression }
		db, err := pebble.Open("", opt)
		if err != nil {
			t.Fatal(err)
		}
		defer db.Close()
		rng, batch := rand.New(rand.NewPCG(3, 4)), db.NewBatch()
		for block := range pg.BlockNumber(pages) {
			lsns := []pg.LSN{1 << 20, at + 1 + pg.LSN(rng.Uint64N(5<<30))}
			if block%1000 == 0 {
				lsns = append(lsns, after+1+pg.LSN(block))
			}
			p := PagePrefix(1, 0, pg.PageKey{Block: block})
			for _, lsn := range lsns {
				if err := batch.Set(p.AppendKey(nil, lsn), make([]byte, 100), nil); err != nil {
					t.Fatal(err)
				}
			}
		}
		if err := batch.Commit(pebble.NoSync); err != nil {
			t.Fatal(err)
		}
		if err := db.Flush(); err != nil {
			t.Fatal(err)
		}
		it, err := db.NewIter(&pebble.IterOptions{PointKeyFilters: ChangedIn(after, at)})
		if err != nil {
			t.Fatal(err)
		}
		defer it.Close()
		for it.First(); it.Valid(); it.Next() {
			visited++
			if p, lsn, _ := SplitKey(it.Key()); lsn > after && lsn <= at {
				changed = append(changed, p.PageKey().Block)
			}
		}
		return changed, visited
	}
	want, all := search(NewLSNCollector)
	got, few := search(NewLSNCollector, NewLSNSetCollector)
	if len(want) != pages/1000 || !slices.Equal(got, want) {
		t.Errorf("changed blocks: %v with the set, %v without", got, want)
	}
	if all < 2*pages || few > all/10 {
		t.Errorf("%d pairs were visited with the set, %d without", few, all)
	}
}

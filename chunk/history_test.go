package chunk

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// imageSource has no versions of a page that does not exist, like an image layer.
type imageSource struct{ w *world }

func (s imageSource) exists(key pg.PageKey, at pg.LSN) bool {
	fork, block := forkOf(key)
	return block < s.w.m.sizeAt(fork, at).blocks
}

func (s imageSource) Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]PageVersion, error) {
	if !s.exists(key, at) {
		return nil, nil
	}
	return s.w.s.Versions(ctx, branch, key, at)
}

// A store that lacks old versions lists the same history as one that has all, or fails.
func TestHistoryOfEvictedVersions(t *testing.T) {
	x := newTwins(t, rand.New(rand.NewPCG(randtest.Seed(t), 31)))
	a, b, ctx := x.nodes[0], x.nodes[1], t.Context()
	defer a.close()
	defer b.close()
	for _, w := range []*world{b, a} {
		w.advance(200)
	}
	if err := errors.Join(a.s.Flush(), b.s.Flush()); err != nil {
		t.Fatal(err)
	}
	end := min(a.high, b.high)
	middle := (a.s.Oldest(testBranch) + end) / 2
	source := imageSource{a}
	list := func(s *Store, key pg.PageKey, at pg.LSN) (lsns []pg.LSN, err error) {
		err = s.HistoryAt(ctx, testBranch, key, at, func(v Version) error {
			if v.LSN > s.Oldest(testBranch) && source.exists(key, v.LSN) { // the others are optional
				lsns = append(lsns, v.LSN)
			}
			return nil
		})
		return lsns, err
	}
	compare := func(what string) {
		t.Helper()
		for key := range a.m.pages {
			for _, at := range []pg.LSN{middle - 1, end} {
				want, err := list(a.s, key, at)
				if err != nil {
					t.Fatal(err)
				}
				b.s.SetSource(source)
				if got, err := list(b.s, key, at); err != nil || !slices.Equal(got, want) {
					t.Fatalf("%s: %s at %s: %v, %v; want %v", what, key, at, got, err, want)
				}
				b.s.SetSource(nil)
				if got, err := list(b.s, key, at); !errors.Is(err, ErrNotHere) && (err != nil || !slices.Equal(got, want)) {
					t.Fatalf("%s, without a source: %s at %s: %v, %v; want %v", what, key, at, got, err, want)
				}
			}
		}
	}

	if err := b.s.EvictShards(ctx, testBranch, 0, slices.Repeat([]pg.LSN{middle}, int(b.opt.Shards))); err != nil {
		t.Fatal(err)
	}
	compare("evicted")
	for _, shard := range allShards(a) {
		copyLayer(t, a.s, b.s, LayerSpec{Branch: testBranch, Shard: shard, From: middle})
		if have := b.s.Coverage(testBranch, shard); !have.Complete || have.From != middle {
			t.Fatalf("shard %d has %+v, want all from %s", shard, have, middle)
		}
	}
	compare("filled from a later base")
}

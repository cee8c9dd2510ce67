package chunk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// failedOver returns a world whose lineage has three ancestors, and a description of all four. Each ancestor has
// records beyond the fork of its child.
func failedOver(t *testing.T, rng *rand.Rand) (*world, []Retained) {
	x := unopenedWorld(t, newHistory(rng))
	m, start := x.m, x.m.start
	x.s = mustOpen(t, x.opt)
	var lineages []Retained
	next := Retained{Branch: testBranch - 3}
	for written := 0; next.Branch < testBranch; written = len(m.recs) {
		for range 20 + rng.IntN(60) {
			m.run(x.g.next())
		}
		fork := m.recs[len(m.recs)-1].lsn
		own := newModel(start)
		for _, r := range m.recs {
			own.run(r)
		}
		g := &generator{rng: rng, m: own, lsn: x.g.lsn}
		for range rng.IntN(20) {
			own.run(g.next())
		}
		w, err := x.s.Writer(next.Branch)
		noError(t, err)
		for _, r := range own.recs[written:] {
			noError(t, feed(w, r))
			next.Horizon = r.lsn
		}
		noError(t, w.Commit(Progress{Start: start, Consistent: start, Readable: next.Horizon, Resume: next.Horizon}))
		w.Close()
		noError(t, x.s.Fork(next.Branch, next.Branch+1, fork))
		if rng.IntN(2) == 0 {
			next.Pins = []pg.LSN{m.recs[written+rng.IntN(len(m.recs)-written)].lsn}
		}
		next.Expired = true
		lineages = append(lineages, next)
		next = Retained{Branch: next.Branch + 1, Parent: next.Branch, Fork: fork}
	}
	x.resume()
	return x, append(lineages, next)
}

// Pruned ancestors answer every retained read, also beneath a copy of the child that has none of the images that garbage
// collection made. A store that has not learned of the child's horizon gets the right page or an error.
func TestPrunedAncestors_Slow(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 51))
	for range randtest.Rounds(1) {
		x, lineages := failedOver(t, rng)
		var stacks []*layerStack
		for _, l := range lineages {
			for shard := range placement.Shard(x.opt.Shards) {
				stacks = append(stacks, &layerStack{t: t, s: x.s, branch: l.Branch, shard: shard})
			}
		}
		for step := range 2 {
			x.advance(40)
			lineages[3].Horizon = x.high
			for _, k := range stacks {
				k.extend()
			}
			x.s.SetRetained(lineages)
			for _, l := range lineages[:3] {
				collectUpTo(t, x.s, l)
			}
			if step == 0 {
				compareStaleReads(x, lineages[3].Fork+1)
			}
			collectUpTo(t, x.s, lineages[3])
			for _, k := range stacks {
				if k.branch != testBranch {
					k.merge(0, len(k.layers))
				}
			}
			y := restoredFrom(x, stacks)
			for _, l := range lineages {
				for _, at := range (&retainedTree{Retained: l}).wholeReads() {
					comparePages(x, at)
					comparePages(y, at)
				}
			}
			y.close()
			lineages[rng.IntN(3)].Pins = nil
		}
		x.close()
	}
}

func collectUpTo(t *testing.T, s *Store, l Retained) {
	t.Helper()
	noError(t, s.Flush())
	noError(t, s.SetHorizon(l.Branch, l.Horizon, l.Pins))
	_, err := s.Collect(t.Context(), l.Branch, eagerly)
	noError(t, err)
}

func comparePages(x *world, at pg.LSN) {
	x.t.Helper()
	for key := range x.m.pages {
		if err := samePage(x.s, key, at, x.m.pageAt(key, at)); err != nil {
			x.t.Fatal(err)
		}
	}
}

func compareStaleReads(x *world, at pg.LSN) {
	x.t.Helper()
	for key := range x.m.pages {
		err := samePage(x.s, key, at, x.m.pageAt(key, at))
		if err != nil && !errors.Is(err, ErrBelowHorizon) {
			x.t.Fatal(err)
		}
	}
}

func TestPruningFollowsTheChildsOldestRead(t *testing.T) {
	const child = testBranch + 1
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	for block := range uint32(4) {
		noError(t, w.Image(testPage(5, block), 100, Origin{}, image(100)))
	}
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 200, Resume: 200}))
	noError(t, s.Fork(testBranch, child, 200))
	w, err := s.Writer(child)
	noError(t, err)
	defer w.Close()
	noError(t, w.Image(testPage(5, 0), 300, Origin{}, image(300)))
	noError(t, w.Truncate(testPage(5, 0).RelFork, 400, 3))
	noError(t, w.Image(testPage(5, 1), 500, Origin{}, image(500)))
	noError(t, w.Commit(Progress{Readable: 600, Resume: 600}))

	parent := Retained{Branch: testBranch, Horizon: 200, Expired: true}
	for _, c := range []struct {
		horizon pg.LSN
		pins    []pg.LSN
		pruned  []uint32
	}{
		{299, nil, nil},
		{600, []pg.LSN{300}, []uint32{0}},
		{600, []pg.LSN{499}, []uint32{0, 3}},
		{600, nil, []uint32{0, 1, 3}},
	} {
		s.SetRetained([]Retained{parent, {Branch: child, Parent: testBranch, Fork: 200, Horizon: c.horizon, Pins: c.pins}})
		collectUpTo(t, s, parent)
		var pruned []uint32
		for block := range uint32(4) {
			versions, err := s.Versions(t.Context(), testBranch, testPage(5, block), 200)
			noError(t, err)
			if isPruned(versions[0].Value) {
				pruned = append(pruned, block)
			}
		}
		estimate := s.LastPass(testBranch).Released.PagesSince(Release{})
		if !slices.Equal(pruned, c.pruned) || estimate != int64(len(pruned)) {
			t.Errorf("horizon %d, pins %d: blocks %d are pruned, %d by the estimate; want %d", c.horizon, c.pins, pruned, estimate, c.pruned)
		}
	}
}

// A new node may copy the metadata from a peer whose horizon lags, and a shard from one that has pruned it.
func TestCheckAcceptsPrunedVersionsAboveTheHorizon(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	page := testPage(5, 0)
	noError(t, w.Image(page, 100, Origin{}, image(100)))
	noError(t, w.Image(page, 150, Origin{}, image(150)))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 200, Resume: 200}))
	noError(t, s.Flush())
	var metadata, layer bytes.Buffer
	_, err := s.ExportMetadata(t.Context(), testBranch, 0, 0, &metadata)
	noError(t, err)
	expired := Retained{Branch: testBranch, Horizon: 200, Expired: true}
	s.SetRetained([]Retained{expired})
	collectUpTo(t, s, expired)
	_, err = s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: s.shard(page)}, &layer)
	noError(t, err)

	copied, err := Open(testOptions(vfs.NewMem()))
	noError(t, err)
	defer copied.Close()
	_, err = copied.ImportMetadata(t.Context(), testBranch, &metadata)
	noError(t, err)
	_, err = copied.Own(testBranch, s.shard(page))
	noError(t, err)
	_, err = copied.ImportLayer(t.Context(), &layer)
	noError(t, err)
	if err := copied.Page(t.Context(), testBranch, page, 200, make(pg.Page, pg.BlockSize)); !errors.Is(err, ErrBelowHorizon) {
		t.Errorf("reading the pruned page: %v", err)
	}
	check(t, copied, nil)
}

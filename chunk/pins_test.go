package chunk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

// pin has a store take a horizon and its pins as a node does, and collects.
func (x *world) pin(horizon pg.LSN, pins ...pg.LSN) {
	x.t.Helper()
	x.flush()
	p, ok := x.s.Durable(testBranch)
	if !ok || horizon < p.Horizon || horizon > p.Resume {
		return
	}
	if err := x.s.SetHorizon(testBranch, horizon, slices.DeleteFunc(slices.Clone(pins), func(at pg.LSN) bool { return !p.Retains(at) })); err != nil {
		x.t.Fatal(err)
	}
	if _, err := x.s.Collect(x.t.Context(), testBranch, eagerly); err != nil {
		x.t.Fatal(err)
	}
}

// leased reads all pages at an LSN that is or was leased. No answer is wrong. While the lease lasts, each complete chunk answers.
func (x *world) leased(at pg.LSN, lasts bool) {
	x.t.Helper()
	if p, ok := x.s.Progress(testBranch); !ok || at > p.Readable || !lasts && !p.Retains(at) {
		return
	}
	for k := range x.m.pages {
		if have := x.s.ChunkCoverage(testBranch, placement.ChunkOf(k, x.opt.SegmentBlocks)); lasts && have.Complete && !have.answers(at) {
			x.t.Fatalf("%s: the lease at %s is not covered by %#v", k, at, have)
		}
		err := samePage(x.s, k, at, x.m.pageAt(k, at))
		if away, ok := errors.AsType[*NotHereError](err); err != nil && (!ok || lasts && away.Have.Complete) {
			x.dump(k)
			x.t.Fatal(err)
		}
	}
	x.compareMeta(at)
}

// Leases begin and end, and each store hears of that when it likes. Meanwhile shards move, chunks are evicted and stores crash.
func TestPinnedFleet_Slow(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 31))
	x := newFleet(t, rng, 3)
	x.wholeLayers = true
	now := Progress{Horizon: x.nodes[0].s.Oldest(testBranch)}
	var agreed []Progress
	var ever []pg.LSN
	for round := range randtest.Rounds(8) {
		for range 30 {
			x.act()
		}
		x.parts(x.shard())
		if p, _ := x.any().s.Progress(testBranch); p.Readable > now.Horizon {
			at := now.Horizon + pg.LSN(rng.Uint64N(uint64(p.Readable-now.Horizon)/2+1))
			now.Horizon, now.Pins, ever = at+(p.Readable-at)/2, append(slices.Clone(now.Pins), at), append(ever, at)
		}
		if len(now.Pins) > 2 {
			i := rng.IntN(2)
			now.Pins = slices.Delete(slices.Clone(now.Pins), i, i+1)
		}
		agreed = append(agreed, now)
		for _, w := range x.nodes {
			heard := agreed[max(0, round-rng.IntN(3))]
			w.pin(heard.Horizon, heard.Pins...)
			if round%2 == 1 {
				w.s.SetSource(x)
			}
			for _, at := range ever {
				w.leased(at, slices.Contains(now.Pins, at))
			}
			w.s.SetSource(nil)
		}
	}
	for _, w := range x.nodes {
		if joined(w) {
			w.w.Close()
		}
		if err := w.s.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A new replica answers at the pins that its layers brought. It refuses a pin that the sender had given up, and does not pass that on.
func TestPinsMove(t *testing.T) {
	x := newFleet(t, rand.New(rand.NewPCG(randtest.Seed(t), 32)), 2)
	a, b := x.nodes[0], x.nodes[1]
	grow := func() pg.LSN {
		a.advance(60)
		return a.high
	}
	lasts, ended, horizon := grow(), grow(), grow()
	x.join(b)
	a.pin(horizon, lasts)
	if _, err := b.s.Own(testBranch, allShards(b)...); err != nil {
		t.Fatal(err)
	}
	export := func(w *world, k placement.Shard) *bytes.Buffer {
		t.Helper()
		var buf bytes.Buffer
		if l, err := w.s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: k}, &buf); err != nil || !slices.Equal(l.Leased, []pg.LSN{lasts}) {
			t.Fatalf("layer %+v, want the pin %s: %v", l, lasts, err)
		}
		return &buf
	}
	for _, k := range allShards(a) {
		if _, err := b.s.ImportLayer(t.Context(), export(a, k)); err != nil {
			t.Fatal(err)
		}
	}
	export(b, 0) // before it knows of any horizon
	b.pin(horizon, lasts, ended)
	b.crash()
	export(b, 0)
	b.compareAt(lasts)
	b.leased(ended, false)
	for k := range a.m.pages { // what read repair and eviction ask of a replica
		if _, err := b.s.Versions(t.Context(), testBranch, k, lasts); err != nil {
			t.Fatal(err)
		}
	}
	b.pin(horizon)
	for k := range a.m.pages {
		if err := b.s.Page(t.Context(), testBranch, k, lasts, x.page); !errors.Is(err, ErrBelowHorizon) {
			t.Fatalf("%s after the lease's end: %v", k, err)
		}
	}
	a.close()
	b.close()
}

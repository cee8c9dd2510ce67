package chunk

import (
	"errors"
	"math/rand/v2"
	"testing"

	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
)

const parentBranch = 6

// forked is a world whose branch forked off another one, which has gone its own way since.
func forked(t testing.TB, rng *rand.Rand) *world {
	x := unopenedWorld(t, newHistory(rng))
	m, start := x.m, x.m.start
	for range 50 + rng.IntN(150) {
		m.run(x.g.next())
	}
	other := newModel(start)
	for _, r := range m.recs {
		other.run(r)
	}
	g := &generator{rng: rng, m: other, lsn: x.g.lsn}
	for range rng.IntN(100) {
		other.run(g.next())
	}
	x.s = mustOpen(t, x.opt)
	w := mustWriter(t, x.s, parentBranch)
	for i, r := range other.recs {
		if err := feed(w, r); err != nil {
			t.Fatal(err)
		}
		if i%7 == 0 || i == len(other.recs)-1 {
			if err := w.Commit(Progress{Start: start, Consistent: start, Readable: r.lsn, Resume: r.lsn}); err != nil {
				t.Fatal(err)
			}
		}
	}
	w.Close()
	if err := x.s.Fork(parentBranch, testBranch, m.recs[len(m.recs)-1].lsn); err != nil {
		t.Fatal(err)
	}
	x.resume()
	return x
}

// A branch that forked off another one is that one up to the fork, and its own beyond, whatever happens to either; also in a store that got both by layers.
func TestFork(t *testing.T) { testFork(t, 1) }

func TestFork_Slow(t *testing.T) { testFork(t, randtest.Rounds(3)) }

func testFork(t *testing.T, rounds int) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 14))
	for range rounds {
		x := forked(t, rng)
		fork := x.high
		x.compareAt(x.high)
		x.compareAt(x.randomLSN())
		for range 4 {
			x.advance(rng.IntN(80))
			for range 2 {
				x.compareAt(x.randomLSN())
			}
			x.compareAt(fork)
			x.compareCommits()
			switch rng.IntN(3) {
			case 0:
				x.reopen()
			case 1:
				x.crash()
			}
		}
		if err := x.s.DropBranch(parentBranch); !errors.Is(err, ErrBusy) {
			t.Errorf("the parent was dropped: %v", err)
		}
		y := copied(x)
		for range 3 {
			y.compareAt(y.randomLSN())
		}
		y.compareCommits()
		y.close()
		x.close()
	}
}

// copied is a store that has got all branches of another one by layers.
func copied(x *world) *world {
	t := x.t
	y := unopenedWorld(t, x.g)
	y.s = mustOpen(t, y.opt)
	for _, b := range []uint32{parentBranch, testBranch} {
		copyMetadata(t, x.s, y.s, b)
		for i := range placement.Shard(y.opt.Shards) {
			if _, err := y.s.Own(b, i); err != nil {
				t.Fatal(err)
			}
			copyLayer(t, x.s, y.s, LayerSpec{Branch: b, Shard: i})
		}
	}
	y.resume()
	return y
}

package chunk

import (
	"errors"
	"math/rand/v2"
	"testing"

	"everpage/wal/pg"
)

// flushedWorld returns a store with three commits, all durable, and their LSNs.
func flushedWorld(t *testing.T) (x *world, commits [3]pg.LSN) {
	x = newWorld(t, rand.New(rand.NewPCG(1, 2)))
	for i := range commits {
		x.advance(60)
		commits[i] = x.high
	}
	x.flush()
	return x, commits
}

func TestHorizonStaysWithinDurableHistory(t *testing.T) {
	x, commits := flushedWorld(t)
	defer x.close()
	for _, c := range []struct {
		name    string
		horizon pg.LSN
		pins    []pg.LSN
		want    error
	}{
		{"a durable LSN", commits[1], nil, nil},
		{"an earlier LSN", commits[0], nil, ErrBelowHorizon},
		{"a pin that it has passed", commits[2], commits[:1], ErrBelowHorizon},
		{"an LSN that is not durable", commits[2] + 8, nil, ErrNotYet},
	} {
		if err := x.s.SetHorizon(testBranch, c.horizon, c.pins); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestEvictionStaysWithinDurableHistory(t *testing.T) {
	x, commits := flushedWorld(t)
	defer x.close()
	for _, c := range []struct {
		name string
		upTo pg.LSN
		want error
	}{
		{"a durable LSN", commits[1], nil},
		{"an earlier LSN, which would claim evicted versions", commits[0], ErrNotHere},
		{"an LSN that is not durable", commits[2] + 8, ErrNotYet},
	} {
		if err := x.s.EvictShards(t.Context(), testBranch, 0, []pg.LSN{c.upTo}); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestCollectionSparesAPin(t *testing.T) {
	x, commits := flushedWorld(t)
	defer x.close()
	if err := x.s.SetHorizon(testBranch, commits[2], commits[:1]); err != nil {
		t.Fatal(err)
	}
	if got, err := x.s.Collect(t.Context(), testBranch, eagerly); err != nil || got.GoneVersions == 0 {
		t.Fatalf("collected %+v: %v", got, err)
	}
	x.compareAt(commits[0])
}

package chunk

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"everpage/deploy/test/randtest"
)

// A pass that a crash interrupts after each key range still ends, and reads every version once.
func TestCollectResumes(t *testing.T) {
	x := newWorld(t, rand.New(rand.NewPCG(randtest.Seed(t), 17)))
	defer x.close()
	x.advance(200)
	x.flush()
	durable, _ := x.s.Durable(testBranch)
	horizon := durable.Resume
	whole, err := x.s.CollectDry(t.Context(), testBranch, horizon, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := x.s.SetHorizon(testBranch, horizon, nil); err != nil {
		t.Fatal(err)
	}
	collectOneRange := func() Collected {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		got, err := x.s.Collect(ctx, testBranch, CollectOptions{Resume: true, Worth: 1e-9, Note: func(Collected) { cancel() }})
		if err != nil && !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		return got
	}

	var versions uint64
	for restarts := 0; !x.s.LastPass(testBranch).Finished; restarts++ {
		if restarts == 50 {
			t.Fatalf("the pass has not ended after %d restarts", restarts)
		}
		versions += collectOneRange().Versions
		x.crash()
	}
	if versions != whole.Versions {
		t.Errorf("the pass read %d versions of %d", versions, whole.Versions)
	}
	x.compareAt(horizon)

	// Without Resume, a pass also reads the keys that an unfinished one has visited.
	for range x.opt.Shards {
		collectOneRange()
	}
	whole, err = x.s.CollectDry(t.Context(), testBranch, horizon, nil)
	if err != nil {
		t.Fatal(err)
	}
	got, err := x.s.Collect(t.Context(), testBranch, CollectOptions{})
	if err != nil || got.Versions != whole.Versions {
		t.Errorf("a new pass read %d versions of %d: %v", got.Versions, whole.Versions, err)
	}
}

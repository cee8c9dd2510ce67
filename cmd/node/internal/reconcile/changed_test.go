package reconcile

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"everpage/backup"
	"everpage/deploy/test/storetest"
)

func TestChangedStoreIsReconciledBeforeTheNextRoot(t *testing.T) {
	s := storetest.NewMemory()
	c := newCluster(t, "a")
	changed := make(chan struct{})
	r := c.start(s)
	r.opt.Changed = func() <-chan struct{} { return changed }
	writeRoot(t, r)

	twin := *c
	writeRoot(t, twin.start(s))
	close(changed)
	if _, err := r.Stamp(t.Context()); !errors.Is(err, ErrOutdated) {
		t.Errorf("a stamp after an unknown root: %v", err)
	}
}

func TestFollowerNoticesAnExchangedStore(t *testing.T) {
	synctest.Test(t, inGroup("abc", func(g *group, first *bucket) {
		mount := *first
		g.start("b", &mount)
		g.expect("bac", nil)
		mount.Store = copyOf(g.t, first)
		must(g.t, g.running["a"].Renew(g.t.Context()))
		g.expect("b", ErrWrongStore)
	}))
}

func TestStoreOfAnotherClusterGetsNoMark(t *testing.T) {
	synctest.Test(t, inGroup("a", func(g *group, _ *bucket) {
		taken := func(context.Context) error { return backup.ErrTaken }
		g.running["a"].opt.Markable = taken
		if err := g.running["a"].Renew(g.t.Context()); !errors.Is(err, backup.ErrTaken) {
			g.t.Errorf("a renewal: %v", err)
		}
		g.start("a", &bucket{storetest.NewMemory(), "other"})
		g.running["a"].opt.Markable = taken
		g.expect("a", backup.ErrTaken)
	}))
}

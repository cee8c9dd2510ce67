package backup

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/deploy/test/storetest"
)

// Cutoff implements cutoffRegistry.
func (l *Local) Cutoff() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.before
}

// jumping is a store whose clock can be changed. An object keeps the date that it was given.
type jumping struct {
	store.Store
	off     time.Duration
	offsets sync.Map // by name
}

func (j *jumping) Put(ctx context.Context, name string, body store.Body) error {
	j.offsets.Store(name, j.off)
	return j.Store.Put(ctx, name, body)
}

func (j *jumping) dated(i store.Info) store.Info {
	if off, ok := j.offsets.Load(i.Name); ok {
		i.Modified = i.Modified.Add(off.(time.Duration))
	}
	return i
}

func (j *jumping) Stat(ctx context.Context, name string) (store.Info, error) {
	i, err := j.Store.Stat(ctx, name)
	return j.dated(i), err
}

func (j *jumping) List(ctx context.Context, prefix string, fn func(store.Info) error) error {
	return j.Store.List(ctx, prefix, func(i store.Info) error { return fn(j.dated(i)) })
}

// Across every jump, uploads go on, garbage goes, and an object that was collected cannot be published.
func TestStoreClockJumps(t *testing.T) {
	const day = 24 * time.Hour
	ctx, dir := t.Context(), t.TempDir()
	w := newWorld(t, 2)
	objects := &jumping{Store: storetest.NewMemory()}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("with the clock %s off: %v", objects.off, err)
		}
	}
	u, r := w.uploader(objects, dir)
	c := collector(t, objects, dir)
	c.Registry, c.HoldRoots, c.Grace = r, u.HoldRoots, 0
	for _, off := range []time.Duration{0, day, 0, 0, 2 * day, 2 * day, -365 * day, 0} {
		p, err := newPack(dir, &u.packs)
		must(err)
		slow, err := u.uploadPack(ctx, p, "layers", testBranch, 1)
		must(errors.Join(err, p.close()))

		objects.off = off
		w.grow(30)
		must(u.upload(ctx))
		_, err = c.Collect(ctx, false)
		must(err)
		w.whole(objects, r)

		if _, err := objects.Stat(ctx, slow.Name); !errors.Is(err, store.ErrNotExist) {
			t.Fatalf("with the clock %s off, garbage remains: %v", off, err)
		}
		old := r.Current(testBranch, placement.Metadata)
		err = r.Set(ctx, testBranch, placement.Metadata, old, Next{Ref: slow.Name, LSN: old.LSN, Oldest: slow.Modified})
		if !errors.Is(err, ErrConflict) {
			t.Fatalf("with the clock %s off, a deleted object was published: %v", off, err)
		}
	}
}

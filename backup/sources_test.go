package backup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

func namesIn(t *testing.T, s store.Store, dir string) (names []string) {
	t.Helper()
	if err := s.List(t.Context(), dir, func(i store.Info) error { names = append(names, i.Name); return nil }); err != nil {
		t.Fatal(err)
	}
	return names
}

// backUp writes a complete backup, and returns its registry.
func backUp(t *testing.T, s store.Store) *Local {
	t.Helper()
	w := newWorld(t, 3)
	w.grow(30)
	u, registry := w.uploader(s, t.TempDir())
	w.must(u.upload(t.Context()))
	return registry
}

func TestDefaultSourceLeavesOthersAlone(t *testing.T) {
	ctx, whole, billing := t.Context(), storetest.NewMemory(), SourceRecord{Name: "billing", ID: "0a"}
	backUp(t, store.Below(whole, billing.Dir()))
	registry, before := backUp(t, whole), namesIn(t, whole, sourcesDir)
	watched := &storetest.Faulty{Store: whole, Decide: func(op, name string) storetest.Fault {
		if strings.HasPrefix(sourcesDir, name) || strings.HasPrefix(name, sourcesDir) {
			t.Errorf("the collector calls %s %q", op, name)
		}
		return storetest.Fault{}
	}}
	c := &Collector{Store: watched, Registry: registry, Branches: func() []uint32 { return []uint32{testBranch} }, Shards: testShards}
	if _, err := c.Collect(ctx, false); err != nil {
		t.Fatal(err)
	}
	inv, err := TakeInventory(ctx, whole, registry, []uint32{testBranch}, testShards)
	if err != nil || len(inv.Strange) > 0 || !slices.Equal(before, namesIn(t, whole, sourcesDir)) {
		t.Errorf("inventory %+v, %v; objects of the other source: %q, were %q", inv, err, namesIn(t, whole, sourcesDir), before)
	}
	if list, err := ListSources(ctx, whole); err != nil || !slices.Equal(list, []SourceRecord{billing}) {
		t.Errorf("sources %v, %v", list, err)
	}
}

// The deletion is interrupted after every object.
func TestDeleteSource(t *testing.T) {
	ctx, whole := t.Context(), storetest.NewMemory()
	gone, kept := SourceRecord{Name: "a", ID: "1"}, SourceRecord{Name: "a", ID: "12"}
	backUp(t, store.Below(whole, gone.Dir()))
	backUp(t, store.Below(whole, kept.Dir()))
	others, layers := namesIn(t, whole, kept.Dir()), namesIn(t, whole, gone.Dir()+layersDir)
	for left := len(namesIn(t, whole, gone.Dir())); left > 0; left-- {
		if len(namesIn(t, whole, gone.Dir()+rootDir)) > 0 && !slices.Equal(layers, namesIn(t, whole, gone.Dir()+layersDir)) {
			t.Fatal("a layer was deleted before the roots")
		}
		calls := 0
		deleted, err := DeleteSource(ctx, whole, gone, func(context.Context) error {
			if calls++; calls > 1 {
				return ErrTaken
			}
			return nil
		})
		if deleted != 1 || errors.Is(err, ErrTaken) != (left > 1) {
			t.Fatalf("with %d objects left: %d deleted, %v", left, deleted, err)
		}
	}
	if _, err := DeleteSource(ctx, whole, SourceRecord{}, nil); err == nil || !slices.Equal(namesIn(t, whole, ""), others) {
		t.Errorf("%q are left, want %q; without a name: %v", namesIn(t, whole, ""), others, err)
	}
}

// A backup whose root is lost or damaged must not be taken for one that was never made.
func TestReadSourceRoot(t *testing.T) {
	ctx, s := t.Context(), storetest.NewMemory()
	if root, err := ReadSourceRoot(ctx, s); root != nil || err != nil {
		t.Fatalf("an empty store: %v, %v", root, err)
	}
	importing := &rootWriter{store: s, epoch: 1}
	if err := importing.write(ctx, Root{Shards: testShards}); err != nil {
		t.Fatal(err)
	}
	if root, err := ReadSourceRoot(ctx, s); err != nil || root.Complete() {
		t.Fatalf("during the import: %+v, %v", root, err)
	}
	backUp(t, s)
	if root, err := ReadSourceRoot(ctx, s); err != nil || !root.Complete() {
		t.Fatalf("after the upload: %+v, %v", root, err)
	}
	for _, name := range namesIn(t, s, rootDir)[1:] {
		if err := errors.Join(s.Delete(ctx, name), s.Put(ctx, name, store.Bytes([]byte("damaged")))); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := ReadSourceRoot(ctx, s); err == nil || !strings.Contains(err.Error(), "cannot be read") {
		t.Errorf("with damaged roots: %v", err)
	}
	for _, name := range namesIn(t, s, rootDir) {
		if err := s.Delete(ctx, name); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := ReadSourceRoot(ctx, s); err == nil || !strings.Contains(err.Error(), "has layers") {
		t.Errorf("without roots: %v", err)
	}
}

func TestCachesAreBoundedForAllSources(t *testing.T) {
	var caches Caches
	var all []*Source
	for range 10 {
		s := NewSource(nil, nil)
		caches.use(s)
		if _, err := s.extents.get(extentKey{"object", 0, maxExtents / 2}, func() ([]byte, error) { return nil, nil }); err != nil {
			t.Fatal(err)
		}
		all = append(all, s)
	}
	for i, s := range all { // beside the last one, three fit
		if kept := s.cachedBytes() > 0; kept != (i >= 6) {
			t.Errorf("source %d keeps %d bytes", i, s.cachedBytes())
		}
	}
}

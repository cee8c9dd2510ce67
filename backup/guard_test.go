package backup

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

func TestGuardOfUnmountedDirectory(t *testing.T) {
	ctx, dir := t.Context(), filepath.Join(t.TempDir(), "store")
	files, err := store.OpenFile(dir)
	if err != nil {
		t.Fatal(err)
	}
	used := false
	g := &Guard{Store: files, Used: func() bool { return used }}
	if err := (&Owner{Store: g, ID: "a", Claimed: func() { used = true }}).Check(ctx); err != nil {
		t.Fatal(err)
	}
	if err := g.Put(ctx, "wal/a", store.Bytes(nil)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Rename(dir, dir+".away"), os.Mkdir(dir, 0o700)); err != nil {
		t.Fatal(err)
	}
	for _, g := range []*Guard{g, {Store: files, Used: g.Used}} { // running, and restarted
		_, statErr := g.Stat(ctx, "wal/a")
		_, getErr := g.Get(ctx, "wal/a", 0, -1)
		_, examineErr := g.Examine(ctx)
		for i, err := range []error{statErr, getErr, examineErr, g.Put(ctx, "wal/b", store.Bytes(nil)), g.Delete(ctx, "wal/a"), g.List(ctx, "", func(store.Info) error { return nil })} {
			if !errors.Is(err, ErrEmptyStore) || !errors.Is(err, store.ErrUnavailable) || errors.Is(err, store.ErrNotExist) {
				t.Errorf("call %d: %v", i, err)
			}
		}
	}
	if err := errors.Join(os.Remove(dir), os.Rename(dir+".away", dir)); err != nil { // Remove fails unless it is still empty
		t.Fatal(err)
	}
	if err := g.Put(ctx, "wal/b", store.Bytes(nil)); err != nil {
		t.Error(err)
	}
}

func TestGuardOfEmptiedBucket(t *testing.T) {
	ctx, memory := t.Context(), storetest.NewMemory()
	g := &Guard{Store: memory, Used: func() bool { return true }}
	if err := errors.Join(memory.Put(ctx, claimName(1), store.Bytes(nil)), g.CheckPresent(ctx), memory.Delete(ctx, claimName(1))); err != nil {
		t.Fatal(err)
	}
	if _, err := g.Examine(ctx); !errors.Is(err, ErrEmptyStore) {
		t.Error(err)
	}
}

// overwriting is a store without conditional writes.
type overwriting struct{ store.Store }

func (o overwriting) Put(ctx context.Context, name string, body store.Body) error {
	return errors.Join(o.Delete(ctx, name), o.Store.Put(ctx, name, body))
}

func TestGuardExaminesBeforeTheFirstWrite(t *testing.T) {
	g := &Guard{Store: overwriting{storetest.NewMemory()}, Used: func() bool { return false }}
	if err := (&Owner{Store: g, ID: "a"}).Check(t.Context()); !errors.Is(err, store.ErrUnsupported) || !strings.Contains(err.Error(), "If-None-Match") {
		t.Errorf("the claim: %v", err)
	}
}

// startStamped dates an object by the start of its upload, as AWS does, and calls during while a layer is uploaded.
type startStamped struct {
	store.Store
	during func()
	began  map[string]time.Time
}

func (s *startStamped) Put(ctx context.Context, name string, body store.Body) error {
	if s.began[name] = time.Now(); strings.HasPrefix(name, layersDir) {
		s.during()
	}
	return s.Store.Put(ctx, name, body)
}

func (s *startStamped) Stat(ctx context.Context, name string) (store.Info, error) {
	i, err := s.Store.Stat(ctx, name)
	i.Modified = s.began[name]
	return i, err
}

func (s *startStamped) SweepUploads(context.Context, string, time.Time) (oldest time.Time, _ error) {
	for name, at := range s.began {
		if strings.HasPrefix(name, layersDir) && (oldest.IsZero() || at.Before(oldest)) {
			oldest = at
		}
	}
	return oldest, nil
}

// TestUploadLongerThanGrace collects during every upload, without any grace.
func TestUploadLongerThanGrace(t *testing.T) {
	for _, knows := range []string{"nothing", "its own uploads", "the store's uploads"} {
		w, objects, dir := newWorld(t, 3), &startStamped{Store: storetest.NewMemory(), began: map[string]time.Time{}}, t.TempDir()
		w.grow(30)
		u, registry := w.uploader(objects, dir)
		c := &Collector{Store: objects, Registry: registry, Branches: func() []uint32 { return []uint32{testBranch} }, Shards: testShards}
		c.Grace = time.Millisecond // each listing raises the cutoff by a microsecond
		switch knows {
		case "its own uploads":
			c.Uploading = u.Uploading
		case "the store's uploads":
			c.Sweeper = objects
		}
		objects.during = func() {
			for at := time.Now(); time.Since(at) < 2*c.Grace; {
			}
			if _, err := c.Collect(t.Context(), false); err != nil {
				t.Fatal(err)
			}
		}
		if err := u.upload(t.Context()); errors.Is(err, ErrConflict) != (knows == "nothing") || (err != nil && knows != "nothing") {
			t.Errorf("the collector knows %s: %v", knows, err)
		}
	}
}

func TestRemoveRootsReadsBackFirst(t *testing.T) {
	ctx, w, memory, dir := t.Context(), newWorld(t, 3), storetest.NewMemory(), t.TempDir()
	w.grow(30)
	earlier, _ := w.uploader(memory, dir)
	if err := earlier.upload(ctx); err != nil {
		t.Fatal(err)
	}
	old, err := FindRoots(ctx, memory, func(*Root) bool { return true })
	if err != nil || len(old) == 0 {
		t.Fatal(old, err)
	}
	damage := true
	u, _ := w.uploader(&storetest.Faulty{Store: memory, Decide: func(op, name string) storetest.Fault {
		return storetest.Fault{Flip: damage && op == "get" && strings.HasPrefix(name, rootDir) && name > old[len(old)-1].name()}
	}}, dir)
	for _, damage = range []bool{true, false} {
		err := u.RemoveRoots(ctx, old)
		_, statErr := memory.Stat(ctx, old[0].name())
		if (err != nil) != damage || (statErr == nil) != damage {
			t.Errorf("the new root is damaged: %v; error %v; the old one: %v", damage, err, statErr)
		}
	}
}

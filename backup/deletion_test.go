package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// withOrphan returns a source with one backup and an orphan, both older than the grace period.
func withOrphan(t *testing.T) *aging {
	a := newAging(t)
	a.step()
	a.must(a.objects.Put(t.Context(), orphanedLayer, store.Bytes([]byte("x"))))
	a.objects.off += 2 * time.Hour
	return a
}

func TestGarbageIsCheckedAgainBeforeItsDeletion(t *testing.T) {
	reuse := func(r *led) {
		current := r.m[localKey(testBranch, 0)]
		ref, err := ParseRef(current.Ref)
		if err != nil {
			t.Fatal(err)
		}
		current.Ref = strings.Replace(current.Ref, ref.Object, orphanedLayer, 1)
		r.m[localKey(testBranch, 0)] = current
	}
	for name, c := range map[string]struct {
		change func(*led)
		want   error
	}{
		"nothing has changed":         {func(*led) {}, nil},
		"another node leads":          {func(r *led) { r.leads = false }, ErrNotLeader},
		"another node led in between": {func(r *led) { r.term += 2 }, ErrNotLeader},
		"the orphan is in use":        {reuse, ErrConflict},
	} {
		a := withOrphan(t)
		r := &led{Local: a.registry, leads: true}
		a.gc.Registry = r
		a.gc.HoldRoots = func(context.Context) (release func(), err error) { return func() { c.change(r) }, nil }
		_, err := a.gc.Collect(t.Context(), false)
		kept := slices.Contains(namesIn(t, a.objects, layersDir), orphanedLayer)
		if !errors.Is(err, c.want) || kept != (c.want != nil) {
			t.Errorf("%s: %v, want %v; the orphan was kept: %t", name, err, c.want, kept)
		}
	}
}

// An orphan may have the only other copy of what is missing.
func TestNothingIsDeletedWhileALayerIsMissing(t *testing.T) {
	a := withOrphan(t)
	m, err := ReadManifest(t.Context(), a.objects, a.registry.Current(testBranch, 0).Ref)
	a.must(err)
	a.must(a.objects.Delete(t.Context(), m.Layers[0].Object))
	removed, err := a.gc.Collect(t.Context(), false)
	if len(removed) > 0 || err == nil || !strings.Contains(err.Error(), "required objects are missing") {
		t.Errorf("deleted %v: %v", removed, err)
	}
}

func TestNewestRootKeepsItsObjects(t *testing.T) {
	a := withOrphan(t)
	a.must(a.registry.Forget(testBranch))
	a.gc.HoldRoots = nil // which would write a new root
	a.collect()
	if end := a.recover(a.objects); end != a.lsn {
		t.Errorf("recovered up to %s, want %s", end, a.lsn)
	}
}

func TestLayersOfABranchAreNoOrphans(t *testing.T) {
	a := withOrphan(t)
	a.putRoot(a.objects, &Root{Named: []NamedRoot{{Branch: 2, Layers: []Layer{{Object: orphanedLayer, Lo: 10, Hi: 20}}}}})
	a.objects.off += 2 * time.Hour
	a.gc.HoldRoots = nil // which would write a new root
	a.collect()
	if !slices.Contains(namesIn(t, a.objects, layersDir), orphanedLayer) {
		t.Error("the branch's layer was deleted")
	}
}

func TestWhatKeepsArchivedWAL(t *testing.T) {
	id := archive.ID{SystemID: 7, SegmentSize: wal.MinSegmentSize}
	for name, c := range map[string]struct {
		change func(*Collector, *WAL)
		left   int
	}{
		"a recovery from the root": {func(*Collector, *WAL) {}, 1},
		"a lagging shard":          {func(_ *Collector, w *WAL) { w.From = firstLSN - 8 }, 2},
		"the retention policy":     {func(_ *Collector, w *WAL) { w.Keep = time.Hour }, 3},
		"the grace period":         {func(gc *Collector, _ *WAL) { gc.Grace = 3 * time.Hour }, 3},
		"a history that only the root has": {func(gc *Collector, w *WAL) {
			gc.Several = true
			w.ID.SystemID++
			w.Branches = []uint32{testBranch + 1}
		}, 3},
	} {
		a := withOrphan(t)
		for back := range uint64(3) { // the layers end in the newest segment
			segment := wal.Segment{Timeline: 1, Number: id.SegmentSize.Number(a.lsn) - back}
			object := fmt.Sprintf("%s%d/00000001/%s", walDir, id.SystemID, segment.Name(id.SegmentSize))
			a.must(a.objects.Put(t.Context(), object, store.Bytes([]byte("x"))))
		}
		a.objects.off += 2 * time.Hour
		history := WAL{ID: id, Branches: []uint32{testBranch}, From: ^pg.LSN(0)}
		c.change(a.gc, &history)
		a.gc.WAL = func() []WAL { return []WAL{history} }
		a.collect()
		if left := namesIn(t, a.objects, walDir); len(left) != c.left {
			t.Errorf("%s keeps %q, want %d segments", name, left, c.left)
		}
	}
}

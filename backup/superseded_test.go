package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// aging is a source whose uploads and collections see the store's time pass in steps.
type aging struct {
	*world
	objects  *jumping
	full     bool
	uploads  *Uploader
	registry *Local
	gc       *Collector
}

func newAging(t *testing.T) *aging {
	a := &aging{world: newWorld(t, 5), objects: &jumping{Store: storetest.NewMemory(), off: -1000 * time.Hour}}
	limited := &storetest.Faulty{Store: a.objects, Decide: func(op, name string) storetest.Fault {
		if op == "put" && a.full {
			return storetest.Fault{Err: &store.Error{Op: op, Name: name, Kind: store.ErrUnavailable, Err: syscall.ENOSPC}}
		}
		return storetest.Fault{}
	}}
	a.uploads, a.registry = a.uploader(limited, t.TempDir())
	a.uploads.policy.maxLayers = 8
	a.uploads.opt.Root = func() (Root, bool) {
		return Root{Format: CompressedRoot, Main: testBranch, Lines: []BranchRecord{{Branch: testBranch, Timeline: 1}}}, true
	}
	a.gc = &Collector{
		Store: limited, Registry: a.registry, Branches: a.uploads.branches, Shards: testShards,
		Grace: time.Hour, HoldRoots: a.uploads.HoldRoots, Clock: a.uploads.Clock(),
	}
	return a
}

// step uploads new versions, and lets a third of the grace period pass, less a margin.
func (a *aging) step() {
	a.t.Helper()
	a.grow(60)
	a.must(a.uploads.upload(a.t.Context()))
	a.objects.off += 19 * time.Minute
}

func (a *aging) collect() []store.Info {
	a.t.Helper()
	removed, err := a.gc.Collect(a.t.Context(), false)
	a.must(err)
	return removed
}

// transfer copies those of some objects that still exist.
func (a *aging) transfer(names []string) store.Store {
	copied := storetest.NewMemory()
	for _, name := range names {
		body, err := store.ReadAll(a.t.Context(), a.objects, name, 0, -1)
		if !errors.Is(err, store.ErrNotExist) {
			a.must(err)
			a.must(copied.Put(a.t.Context(), name, store.Bytes(body)))
		}
	}
	return copied
}

func (a *aging) putRoot(s store.Store, root *Root) {
	writer, err := openRoots(a.t.Context(), s, 1)
	a.must(err)
	a.must(writer.write(a.t.Context(), *root))
}

func (a *aging) mend(s store.Store, hasWAL bool) (*Root, map[uint32]error) {
	newest, err := ReadRoot(a.t.Context(), s)
	a.must(err)
	contents, err := ReadContents(a.t.Context(), s, newest, nil)
	a.must(err)
	contents.Archived = func(l BranchRecord, _ pg.LSN) pg.LSN {
		if hasWAL {
			return newest.LayersEnd(l.Branch)
		}
		return 0
	}
	reach, err := contents.Reach()
	a.must(err)
	missing := map[uint32]error{}
	for _, family := range newest.families() {
		for _, branch := range family {
			if reach.Lineages[branch].Lender != nil {
				missing[branch] = damageOf(reach.Needs, family...)
			}
		}
	}
	return reach.Root, missing
}

func TestCopyOfAStoreInUse(t *testing.T) {
	a := newAging(t)
	a.step()
	var removed []store.Info
	for _, order := range []string{
		"layers manifests root", "layers root manifests", "manifests layers root",
		"manifests root layers", "root layers manifests", "root manifests layers",
	} {
		began := a.lsn
		var listed []string
		for dir := range strings.FieldsSeq(order) {
			listed = append(listed, namesIn(t, a.objects, dir+"/")...)
			a.step()
			removed = append(removed, a.collect()...)
		}
		copied := a.transfer(listed)
		root, missing := a.mend(copied, true)
		if isTorn := !strings.HasPrefix(order, "root"); isTorn != (len(missing) > 0) {
			t.Errorf("%s: the missing objects are %v", order, missing)
		}
		a.putRoot(copied, root)
		if end := a.recover(copied); end < began {
			t.Errorf("%s: recovered up to %s, but the copy began at %s", order, end, began)
		}
	}
	for _, dir := range []string{layersDir, manifestsDir, rootDir} {
		if !slices.ContainsFunc(removed, func(i store.Info) bool { return strings.HasPrefix(i.Name, dir) }) {
			t.Errorf("nothing in %s was collected", dir)
		}
	}
	a.objects.off += time.Hour
	a.collect()
	if left := namesIn(t, a.objects, rootDir); len(left) != keepRoots+1 {
		t.Errorf("after the grace period, the roots are %q", left)
	}
}

func TestEarlierLayersCostNoCommit(t *testing.T) {
	a := newAging(t)
	a.step()
	manifests := namesIn(t, a.objects, manifestsDir)
	a.step()
	copied := a.transfer(slices.Concat(manifests, namesIn(t, a.objects, layersDir), namesIn(t, a.objects, rootDir)))
	if root, _ := a.mend(copied, false); root.LayersEnd(testBranch) != a.lsn {
		t.Errorf("without WAL, the root went back from %s to %s", a.lsn, root.LayersEnd(testBranch))
	}
}

func TestBranchWhoseMergedLayerIsMissing(t *testing.T) {
	a := newAging(t)
	present := Layer{Object: orphanedLayer, Lo: 10, Hi: 20}
	a.must(a.objects.Put(t.Context(), present.Object, store.Bytes([]byte("x"))))
	a.putRoot(a.objects, &Root{Named: []NamedRoot{{Branch: 2, Layers: []Layer{present}}}})
	for _, end := range []pg.LSN{20, 30} {
		merged := Layer{Object: "layers/2/merged", Lo: 10, Hi: end}
		a.putRoot(a.objects, &Root{Named: []NamedRoot{{Branch: 2, Layers: []Layer{merged}}}})
		want := []Layer{present}
		if end > present.Hi { // the loss must show
			want = append(want, merged)
		}
		if root, _ := a.mend(a.objects, true); !slices.Equal(root.Named[0].Layers, want) {
			t.Errorf("the branch has %v, want %v", root.Named[0].Layers, want)
		}
	}
}

func TestFullStoreSparesWhatALateRootNames(t *testing.T) {
	a := newAging(t)
	for range 7 {
		a.step()
	}
	failedUpload := fmt.Sprintf("%s%d/%08x-%032x-%012x", layersDir, testBranch, 1, 2, 3)
	a.must(a.objects.Put(t.Context(), failedUpload, store.Bytes([]byte("x"))))

	// No more roots arrive, while the uploads go on and merge. One root is still on its way.
	stored := namesIn(t, a.objects, rootDir)
	a.step()
	late, err := ReadRoot(t.Context(), a.objects)
	a.must(err)
	for range 6 {
		a.step()
	}
	for _, name := range namesIn(t, a.objects, rootDir)[len(stored):] {
		a.must(a.objects.Delete(t.Context(), name))
	}
	a.uploads.roots = nil
	a.gc.Clock = nil // as after a restart
	a.full = true

	removed := a.collect()
	for _, prefix := range []string{failedUpload, manifestsDir, rootDir} {
		if !slices.ContainsFunc(removed, func(i store.Info) bool { return strings.HasPrefix(i.Name, prefix) }) {
			t.Errorf("%s was not collected: %v", prefix, removed)
		}
	}
	if _, err := a.gc.Collect(t.Context(), false); !store.IsFull(err) {
		t.Errorf("without garbage: %v", err)
	}
	a.whole(a.objects, a.registry)
	a.putRoot(a.objects, late)
	a.whole(a.objects, a.registry)
}

func TestOwnershipIsCheckedForEachBatch(t *testing.T) {
	a := newAging(t)
	for i := range batchObjects + 1 {
		a.must(a.objects.Put(t.Context(), fmt.Sprintf("%sa-%016x", probeDir, i), store.Bytes(nil)))
	}
	a.objects.off += 2 * time.Hour
	checks := 0
	a.gc.Owns = func(context.Context) error {
		checks++
		if checks > 2 { // one at the start, and one for the first batch
			return ErrTaken
		}
		return nil
	}
	removed, err := a.gc.Collect(t.Context(), false)
	if !errors.Is(err, ErrTaken) || len(removed) < deleteRequests || len(removed) > batchObjects {
		t.Errorf("deleted %d objects: %v", len(removed), err)
	}
}

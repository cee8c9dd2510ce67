package backup

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// manifests are the current ones of all shards, without the metadata's.
func (w *world) manifests(u *Uploader) (list []*Manifest) {
	w.t.Helper()
	for _, shard := range allShards(testShards) {
		m, err := ReadManifest(w.t.Context(), u.opt.Store, u.opt.Registry.Current(testBranch, shard).Ref)
		if err != nil {
			w.t.Fatal(err)
		}
		list = append(list, m)
	}
	return list
}

func (w *world) must(errs ...error) {
	w.t.Helper()
	if err := errors.Join(errs...); err != nil {
		w.t.Fatal(err)
	}
}

// uploads grows the history and uploads it, so many times.
func (w *world) uploads(u *Uploader, times, records int) {
	w.t.Helper()
	for range times {
		w.grow(records)
		w.must(u.upload(w.t.Context()))
	}
}

// evictAll leaves no page on the node.
func (w *world) evictAll() {
	w.t.Helper()
	w.must(w.s.Flush(), w.s.EvictShards(w.t.Context(), testBranch, 0, []pg.LSN{w.lsn, w.lsn, w.lsn, w.lsn}))
}

func (w *world) expire(horizon pg.LSN, pins ...pg.LSN) {
	w.t.Helper()
	w.must(w.s.Flush(), w.s.SetHorizon(testBranch, horizon, pins))
}

// layerBytes collects the garbage, and tells what the layers take then.
func (w *world) layerBytes(objects store.Store, dir string) (n int64) {
	w.t.Helper()
	_, err := collector(w.t, objects, dir).Collect(w.t.Context(), false)
	w.must(err, objects.List(w.t.Context(), layersDir, func(i store.Info) error {
		n += i.Size
		return nil
	}))
	return n
}

// The bucket shrinks with the horizon, with the end of a pin and with a dropped relation, although the node has no page.
func TestBucketShrinksWithoutLocalPages(t *testing.T) {
	seed := randtest.Seed(t)
	all, w, objects, dir := newWorld(t, seed), newWorld(t, seed), storetest.NewMemory(), t.TempDir()
	u, r := w.uploader(objects, dir)
	for range 10 {
		all.grow(600)
		w.uploads(u, 1, 600)
		w.evictAll()
	}
	size := w.layerBytes(objects, dir)
	shrinks := func(why string, part float64) {
		t.Helper()
		w.must(u.upload(t.Context()))
		before := size
		if size = w.layerBytes(objects, dir); float64(size) > part*float64(before) {
			t.Errorf("%s: the layers take %d bytes, before %d", why, size, before)
		}
		scrubbed(t, objects, dir, 0)
	}
	pins := []pg.LSN{w.lsns[0], w.lsns[2], w.lsns[4]}
	w.expire(w.lsn-100, pins...)
	shrinks("after the horizon moved", 0.6)
	w.s.SetSource(NewSource(objects, r))
	want, got := make(pg.Page, pg.BlockSize), make(pg.Page, pg.BlockSize)
	for _, at := range append(pins, w.lsn-100, w.lsn) {
		for _, key := range w.keys {
			w.must(all.s.Page(t.Context(), testBranch, key, at, want), w.s.Page(t.Context(), testBranch, key, at, got))
			if !bytes.Equal(got, want) {
				t.Fatalf("page %s at %s differs", key, at)
			}
		}
	}
	for _, m := range w.manifests(u) {
		if !m.Layers[0].Empty && (len(m.Base.Pins) != len(pins) || m.Base.Pins[0].Bytes == 0) {
			t.Errorf("shard %d: the base layer is described as %+v", m.Shard, m.Base)
		}
	}
	w.expire(w.lsn - 100)
	shrinks("after the pins ended", 0.5)
	all.expire(w.lsn - 100)
	all.recover(objects)

	wr, err := w.s.Writer(testBranch)
	w.must(err)
	w.lsn += 8
	for i := 0; i < len(w.keys); i += worldBlocks {
		w.must(wr.Drop(w.keys[i].RelFork, w.lsn))
	}
	w.must(wr.Commit(progressAt(w.lsn)))
	wr.Close()
	w.must(u.upload(t.Context()))
	w.expire(w.lsn)
	shrinks("after the relations were dropped", 0.2)
}

// A merge that meets a damaged or missing layer uploads its versions again if the node has them. If not, the layer stays, and
// the other layers are still merged.
func TestMergeMeetsDamage(t *testing.T) {
	for _, c := range []struct {
		name                      string
		missing, expired, evicted bool
		recovered                 bool // the shard was never filled, and then only one of its chunks is evicted
	}{
		{name: "flipped"},
		{name: "missing", missing: true},
		{name: "expired", expired: true},
		{name: "evicted", evicted: true},
		{name: "chunk_evicted", evicted: true, recovered: true},
		{name: "evicted_and_expired", evicted: true, expired: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			w, objects, dir := newWorld(t, 1), storetest.NewMemory(), t.TempDir()
			u, _ := w.uploader(objects, dir)
			var log bytes.Buffer
			u.opt.Log, u.opt.PackBytes = slog.New(slog.NewTextHandler(&log, nil)), 1 // each layer has an object of its own
			u.policy.maxLayers = minMerged
			if c.recovered {
				w.uploads(u, 1, 150)
				w.evictAll()
			}
			w.uploads(u, minMerged-len(w.lsns), 150)
			u.opt.PackBytes = 0
			shard := w.s.Shard(w.keys[0])
			bad := w.manifests(u)[shard].Layers[2]
			if c.missing {
				w.must(objects.Delete(t.Context(), bad.Object))
			} else {
				objects.Flip(bad.Object, bad.Offset+bad.Length/4)
			}
			if c.recovered {
				w.must(w.s.Evict(t.Context(), testBranch, chunk.Eviction{Chunk: placement.ChunkOf(w.keys[0], 8), UpTo: w.lsn}))
			} else if c.evicted {
				w.evictAll()
			}
			if c.expired {
				w.expire(w.lsn)
			}
			w.uploads(u, minMerged, 150)
			if !strings.Contains(log.String(), bad.Object) {
				t.Errorf("the log does not name the layer: %s", &log)
			}
			if !c.evicted {
				scrubbed(t, objects, dir, 0)
				w.recover(objects)
				return
			}
			scrubbed(t, objects, dir, 1)
			if m := w.manifests(u)[shard]; !slices.Contains(m.Layers, bad) || len(m.Layers) > minMerged+2 {
				t.Errorf("the layers are %+v, the damaged one is %+v", m.Layers, bad)
			}
		})
	}
}

// Whichever request of a merge fails or is the last before the node dies, the backup stays whole, and another start
// completes the merge.
func TestMergeFaults_Slow(t *testing.T) {
	seed := randtest.Seed(t)
	all, w, before, registry := newWorld(t, seed), newWorld(t, seed), storetest.NewMemory(), t.TempDir()
	u, _ := w.uploader(before, registry)
	for _, records := range []int{len(w.keys), 600, 600} {
		all.grow(records)
		w.uploads(u, 1, records)
	}
	w.evictAll()
	all.expire(all.lsn)
	w.expire(w.lsn)
	randtest.EachCall(t, func(at int) bool {
		objects, dir := storetest.NewMemory(), t.TempDir()
		w.must(os.CopyFS(dir, os.DirFS(registry)), before.List(t.Context(), "", func(i store.Info) error {
			b, err := store.ReadAll(t.Context(), before, i.Name, 0, i.Size)
			return errors.Join(err, objects.Put(t.Context(), i.Name, store.Bytes(b)))
		}))
		var calls atomic.Int64
		u, _ := w.uploader(&storetest.Faulty{Store: objects, Decide: func(string, string) (f storetest.Fault) {
			down := &store.Error{Kind: store.ErrUnavailable, Err: storetest.ErrInjected}
			switch n := int(calls.Add(1)) - 1; {
			case n == at && at%2 == 0:
				f.Flip = true
			case n == at:
				f.After = down
			case n > at && at%2 == 1:
				f.Err = down
			}
			return f
		}}, dir)
		_ = u.upload(t.Context()) // it may fail or not
		w.layerBytes(objects, dir)
		w.whole(objects, u.opt.Registry)
		u, _ = w.uploader(objects, dir)
		w.must(u.upload(t.Context()))
		if m := w.manifests(u)[w.s.Shard(w.keys[0])]; m.Lo() != w.lsn {
			t.Errorf("fault at call %d: the layers start at %s, the horizon is %s", at, m.Lo(), w.lsn)
		}
		scrubbed(t, objects, dir, 0)
		if at%8 == 0 {
			all.recover(objects)
		}
		return int(calls.Load()) > at
	})
}

// deputy is the registry of a node that has a shard only until it has uploaded it.
type deputy struct {
	*Local
	w *world
}

func (d deputy) Mine(branch uint32) []placement.Shard {
	return slices.DeleteFunc(d.Local.Mine(branch), func(s placement.Shard) bool { return d.Current(branch, s).LSN == d.w.lsn })
}

func TestDeputyMerges(t *testing.T) {
	w := newWorld(t, randtest.Seed(t))
	u, r := w.uploader(storetest.NewMemory(), t.TempDir())
	u.opt.Registry, u.policy.maxLayers = deputy{r, w}, minMerged
	w.uploads(u, minMerged+1, len(w.keys))
	for _, m := range w.manifests(u) {
		if len(m.Layers) > minMerged {
			t.Errorf("shard %d has %d layers", m.Shard, len(m.Layers))
		}
	}
}

// A base layer that does not fit into the disk budget is not written.
func TestBaseTooLargeForTheDisk(t *testing.T) {
	w, objects := newWorld(t, randtest.Seed(t)), storetest.NewMemory()
	u, _ := w.uploader(objects, t.TempDir())
	w.uploads(u, 4, 600)
	var log bytes.Buffer
	u.opt.Log, u.opt.PackBytes = slog.New(slog.NewTextHandler(&log, nil)), 256
	w.expire(w.lsn)
	w.must(u.upload(t.Context()))
	if m := w.manifests(u)[w.s.Shard(w.keys[0])]; len(m.Layers) != 4 || !strings.Contains(log.String(), "--disk-budget") {
		t.Errorf("the shard has %d layers, and the log says: %s", len(m.Layers), &log)
	}
}

// A base layer keeps the pages at a fork that only the cluster knows of yet.
func TestMergeKeepsForksOfAbsentBranches(t *testing.T) {
	w, objects := newWorld(t, randtest.Seed(t)), storetest.NewMemory()
	u, r := w.uploader(objects, t.TempDir())
	w.uploads(u, 10, 600)
	fork, plain := w.lsns[1], u.opt.Root
	u.opt.Root = func() (Root, bool) {
		root, ok := plain()
		root.Lines = []BranchRecord{{Branch: testBranch, Timeline: 1}, {Branch: 2, Parent: testBranch, Fork: fork, Timeline: 2}}
		return root, ok
	}
	key := w.keys[0]
	want, err := w.s.Versions(t.Context(), testBranch, key, fork)
	w.expire(w.lsn)
	w.must(err, u.upload(t.Context()))
	src := NewSource(objects, r)
	src.Kept = func(uint32, pg.PageKey, pg.LSN) (bool, error) { return true, nil }
	got, err := src.Versions(t.Context(), testBranch, key, fork)
	if lo := w.manifests(u)[placement.ShardOf(placement.ChunkOf(key, 8), testShards)].Lo(); err != nil || lo != w.lsn || len(got) != len(want) || got[0].LSN != want[0].LSN {
		t.Errorf("the layers start at %s and have %d versions at the fork, want %s and %d: %v", lo, len(got), w.lsn, len(want), err)
	}
}

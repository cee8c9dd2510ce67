package backup

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// flippedBits is a store in which some bytes have a flipped bit.
type flippedBits struct {
	store.Store
	at map[string]int64 // by object
}

func (f flippedBits) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	b, err := store.ReadAll(ctx, f.Store, name, offset, length)
	if at, ok := f.at[name]; ok && at >= offset && at < offset+int64(len(b)) {
		b[at-offset] ^= 1 << (at % 8)
	}
	return io.NopCloser(bytes.NewReader(b)), err
}

// largestShard is the backup of a world's largest shard, with the right versions of its pages.
type largestShard struct {
	*world
	*Manifest
	uploads  *Uploader
	registry Registry
	want     map[pg.PageKey][]chunk.PageVersion
}

func newLargestShard(t *testing.T, objects store.Store, imageSaves int64) *largestShard {
	x := &largestShard{world: newWorld(t, 3), want: map[pg.PageKey][]chunk.PageVersion{}}
	x.uploads, x.registry = x.uploader(objects, t.TempDir())
	x.uploads.policy.imageShare, x.uploads.policy.imageSaves = 1, imageSaves
	x.world.uploads(x.uploads, 3, 60)
	x.load(objects)
	return x
}

func (x *largestShard) load(objects store.Store) {
	x.Manifest = slices.MaxFunc(x.manifests(x.uploads), func(a, b *Manifest) int { return int(a.Bytes() - b.Bytes()) })
	clear(x.want)
	for _, key := range x.keys {
		if placement.ShardOf(placement.ChunkOf(key, x.SegmentBlocks), x.Shards) == x.Shard {
			list, err := NewSource(objects, x.registry).Versions(x.t.Context(), testBranch, key, x.Hi)
			x.must(err)
			x.want[key] = list
		}
	}
}

// lost reads all pages, which must be right or be lost in a layer, and counts the latter.
func (x *largestShard) lost(objects store.Store, l Layer) (n int) {
	x.t.Helper()
	src := NewSource(objects, x.registry)
	for key, want := range x.want {
		got, err := src.Versions(x.t.Context(), testBranch, key, x.Hi)
		switch {
		case errors.Is(err, chunk.ErrFormat) && !chunk.IsLost(err): // the format's number was hit
		case chunk.IsLost(err) && strings.Contains(err.Error(), l.Object):
			n++
		case err != nil || !reflect.DeepEqual(got, want):
			x.t.Fatalf("%s is neither right nor lost in %s: %v", key, l.Object, err)
		}
	}
	return n
}

func TestFlippedBitInALayer(t *testing.T)      { testFlippedBits(t, 17) }
func TestFlippedBitInALayer_Slow(t *testing.T) { testFlippedBits(t, 3) }

// testFlippedBits flips bits at both ends of a layer, where all but the versions is, and a few among the versions.
func testFlippedBits(t *testing.T, step int64) {
	objects := storetest.NewMemory()
	x := newLargestShard(t, objects, minImageSaves)
	for _, l := range x.Layers[:2] {
		b, err := store.ReadAll(t.Context(), objects, l.Object, l.Offset, l.Length)
		x.must(err)
		header := int64(bytes.IndexByte(b, '}'))
		footer := l.Length - 12 - int64(binary.BigEndian.Uint32(b[len(b)-8:]))
		for at := int64(0); at < l.Length; at += step {
			amongVersions := at > header+20 && at < l.Length-1500
			lost := x.lost(flippedBits{objects, map[string]int64{l.Object: l.Offset + at}}, l)
			if (at <= header || at >= footer) && lost > 0 {
				t.Fatalf("byte %d of %d is in the header or the footer, but costs %d pages", at, l.Length, lost)
			}
			if amongVersions && lost == len(x.want) {
				t.Fatalf("byte %d of %d costs all pages", at, l.Length)
			}
			if amongVersions {
				at = min(at+5000, l.Length-1500)
			}
		}
	}
}

// Without its end, a delta layer must not pass for one without versions.
func TestLayerWithoutItsEnd(t *testing.T) {
	objects := storetest.NewMemory()
	x := newLargestShard(t, objects, minImageSaves)
	l := x.Layers[2]
	b, err := store.ReadAll(t.Context(), objects, l.Object, 0, l.Offset+l.Length)
	x.must(err)
	clear(b[len(b)-1000:])
	for _, damaged := range [][]byte{b, b[:len(b)-1000]} {
		x.must(objects.Delete(t.Context(), l.Object), objects.Put(t.Context(), l.Object, store.Bytes(damaged)))
		if lost := x.lost(objects, l); lost != len(x.want) {
			t.Errorf("only %d of %d pages are lost", lost, len(x.want))
		}
	}
}

func TestCorruptFrameCostsOnlyItsPages(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys")
	if err := store.AddKey(file, "k"); err != nil {
		t.Fatal(err)
	}
	keys, err := store.ReadKeys(file)
	if err != nil {
		t.Fatal(err)
	}
	objects := storetest.NewMemory()
	x := newLargestShard(t, store.Encrypt(objects, keys), minImageSaves)
	l := x.Layers[0]
	damaged := store.Encrypt(flippedBits{objects, map[string]int64{l.Object: l.Offset + store.FrameSize}}, keys)
	patient := &store.Retrying{Store: damaged, Told: func(err error, _ time.Duration) { t.Fatalf("a recovery would wait: %v", err) }}
	if err := CheckLayer(t.Context(), patient, l); !store.IsDamage(err) {
		t.Errorf("the corrupt frame is not found: %v", err)
	}
	lost := x.lost(store.Encrypt(flippedBits{objects, map[string]int64{l.Object: l.Offset + 1000}}, keys), l)
	if lost == 0 || lost > len(x.want)/2 {
		t.Errorf("%d of %d pages are lost", lost, len(x.want))
	}
	err = NewSource(objects, x.registry).readLayer(t.Context(), x.Manifest, l, func(*chunk.LayerFile) error { return nil })
	if !errors.Is(err, store.ErrKey) || chunk.IsLost(err) {
		t.Errorf("without the key: %v", err)
	}
}

func TestFailedRequestsProveNoDamage(t *testing.T) {
	objects := storetest.NewMemory()
	x := newLargestShard(t, objects, minImageSaves)
	l := x.Layers[2]
	faults := []storetest.Fault{{}, {Truncate: true}}
	for _, kind := range []error{store.ErrNotExist, store.ErrAuth, store.ErrArchived, store.ErrKey, store.ErrUnavailable, io.EOF} {
		faults = append(faults, storetest.Fault{Err: &store.Error{Op: "get", Name: l.Object, Kind: kind}})
	}
	for _, fault := range faults {
		var requests atomic.Int32
		src := NewSource(&storetest.Faulty{Store: objects, Decide: func(_, name string) storetest.Fault {
			if name != l.Object {
				return storetest.Fault{}
			}
			if requests.Add(1) <= 3 { // damaged in transit
				return storetest.Fault{Flip: true}
			}
			return fault
		}}, x.registry)
		for key := range x.want {
			_, err := src.Versions(t.Context(), testBranch, key, x.Hi)
			if chunk.IsLost(err) || (err != nil && fault == storetest.Fault{}) {
				t.Fatalf("%+v: %v", fault, err)
			}
		}
	}
}

func TestPageIsLostOnlyWithItsImage(t *testing.T) {
	objects := storetest.NewMemory()
	x := newLargestShard(t, objects, 1<<10)
	for x.Image == nil {
		x.world.uploads(x.uploads, 1, 400)
		x.load(objects)
	}
	image := *x.Image
	l := x.Layers[x.layersUpTo(image.Hi)-1]
	var denied error
	flips := flippedBits{objects, map[string]int64{l.Object: l.Offset + 1000}}
	damaged := &storetest.Faulty{Store: flips, Decide: func(_, name string) (f storetest.Fault) {
		if name == image.Object {
			f.Err = denied
		}
		return f
	}}
	count := func(src *Source) (failed, lost int) {
		for key := range x.want {
			_, err := src.Versions(t.Context(), testBranch, key, x.Hi)
			if chunk.IsLost(err) {
				lost++
			} else if err != nil {
				failed++
			}
		}
		return failed, lost
	}
	src := NewSource(damaged, x.registry)
	denied = &store.Error{Op: "get", Name: image.Object, Kind: store.ErrAuth}
	if failed, lost := count(src); failed == 0 || lost > 0 {
		t.Errorf("while the image layer is denied: %d failed, %d lost", failed, lost)
	}
	denied = nil
	if failed, lost := count(src); failed+lost > 0 {
		t.Errorf("with the image layer: %d failed, %d lost", failed, lost)
	}
	flips.at[image.Object] = image.Offset + 1000
	if failed, lost := count(NewSource(damaged, x.registry)); failed > 0 || lost == 0 {
		t.Errorf("with both corrupt: %d failed, %d lost", failed, lost)
	}
}

// A fill imports the base layer before it fails on a delta layer, and a flush makes images of long chains. Neither may
// put a page together without the lost versions.
func TestLostPageStaysLostUntilItsNextImage(t *testing.T) {
	objects := storetest.NewMemory()
	x := newLargestShard(t, objects, minImageSaves)
	recovered := x.uploaded(x.uploads, objects)
	l := x.Layers[1]
	damaged := flippedBits{objects, map[string]int64{l.Object: l.Offset + 1000}}
	src := NewSource(damaged, x.registry)
	recovered.SetSource(src)
	f := &ShardRestorer{Source: src, Store: damaged, Target: recovered, Log: slog.New(slog.DiscardHandler)}
	if err := f.fill(t.Context(), shardKey{testBranch, x.Shard}); err == nil || !strings.Contains(err.Error(), l.Object) {
		t.Fatalf("the fill does not name the object: %v", err)
	}
	for _, s := range []*chunk.Store{x.s, recovered} {
		w, err := s.Writer(testBranch)
		x.must(err)
		at := x.Hi
		for range 500 {
			at += 8
			for key := range x.want {
				x.must(w.Delta(key, at, chunk.Origin{}, chunk.BaseRequired, []byte{50, 0, byte(at)}))
			}
		}
		x.must(w.Commit(progressAt(at)))
		w.Close()
		x.must(s.Flush())
		x.lsn = at
	}
	lost := 0
	want, got := make(pg.Page, pg.BlockSize), make(pg.Page, pg.BlockSize)
	for key := range x.want {
		x.must(x.s.Page(t.Context(), testBranch, key, x.lsn, want))
		err := recovered.Page(t.Context(), testBranch, key, x.lsn, got)
		if chunk.IsLost(err) {
			lost++
		} else if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is neither right nor lost: %v", key, err)
		}
	}
	if before := x.lost(damaged, l); lost == 0 || lost != before {
		t.Errorf("%d pages are lost, and %d were", lost, before)
	}
	x.s = recovered
	x.must(x.rewrite(x.keys))
	for key := range x.want {
		x.must(recovered.Page(t.Context(), testBranch, key, x.lsn, got))
	}
}

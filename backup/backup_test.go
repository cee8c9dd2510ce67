package backup

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal"
	"everpage/wal/pg"
)

const (
	testBranch = 1
	testShards = 4
	firstLSN   = pg.LSN(0x1000000)
)

// copier's deltas are bytes that go to an offset of the page.
type copier struct{}

func (copier) Redo(page pg.Page, _ pg.PageKey, lsn pg.LSN, _ bool, delta []byte) (bool, error) {
	copy(page[binary.LittleEndian.Uint16(delta):], delta[2:])
	page.SetLSN(lsn)
	return true, nil
}

func openStore(t *testing.T) *chunk.Store { return openStoreOf(t, 8) }

func openStoreOf(t *testing.T, segmentBlocks uint32) *chunk.Store {
	t.Helper()
	s, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: copier{}, ReserveBytes: -1, Shards: testShards, SegmentBlocks: segmentBlocks, CacheBytes: 1 << 20, MemtableBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// world is a history that grows, and what its pages were.
type world struct {
	t    *testing.T
	rng  *rand.Rand
	s    *chunk.Store
	lsn  pg.LSN
	keys []pg.PageKey
	lsns []pg.LSN
}

const worldBlocks = 20 // of each relation

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 5)), s: openStore(t), lsn: firstLSN}
	for rel := range pg.Oid(3) {
		for block := range pg.BlockNumber(worldBlocks) {
			w.keys = append(w.keys, pg.PageKey{Spc: pg.DefaultTablespace, DB: 5, Rel: 16384 + rel, Block: block})
		}
	}
	return w
}

// newChunkWorld is a world of one relation, which is one chunk of so many blocks.
func newChunkWorld(t *testing.T, seed uint64, blocks uint32) *world {
	w := newWorld(t, seed)
	fork := w.keys[0].RelFork
	w.s, w.keys = openStoreOf(t, blocks), nil
	for block := range pg.BlockNumber(blocks) {
		w.keys = append(w.keys, pg.PageKey{RelFork: fork, Block: block})
	}
	return w
}

// progressAt is the progress of a world whose history ends at an LSN.
func progressAt(end pg.LSN) chunk.Progress {
	return chunk.Progress{Start: firstLSN, Consistent: firstLSN + 808, Readable: end, Resume: end, Timeline: 1}
}

// collectPages frees all that has expired in the page store.
func (w *world) collectPages() {
	w.t.Helper()
	_, err := w.s.Collect(w.t.Context(), testBranch, chunk.CollectOptions{BytesPerSecond: 1 << 40, Worth: 1e-9})
	w.must(err)
}

func (w *world) grow(records int) {
	w.t.Helper()
	wr, err := w.s.Writer(testBranch)
	if err != nil {
		w.t.Fatal(err)
	}
	defer wr.Close()
	base := w.lsn == firstLSN
	for i := range records {
		if base {
			i %= len(w.keys)
		}
		if !base || i == 0 {
			w.lsn += pg.LSN(8 * (1 + w.rng.IntN(100)))
		}
		key := w.keys[w.rng.IntN(len(w.keys))]
		if base {
			key = w.keys[i]
		}
		if base || w.rng.IntN(8) == 0 {
			page := make(pg.Page, pg.BlockSize)
			for k := range page {
				page[k] = byte(w.rng.IntN(8))
			}
			binary.LittleEndian.PutUint16(page[12:], 4096)
			binary.LittleEndian.PutUint16(page[14:], 4096)
			page.SetLSN(w.lsn)
			err = wr.Image(key, w.lsn, chunk.Origin{}, page)
		} else {
			delta := make([]byte, 2+1+w.rng.IntN(60))
			binary.LittleEndian.PutUint16(delta, uint16(100+w.rng.IntN(5000)))
			for k := range delta[2:] {
				delta[2+k] = byte(w.rng.Uint32())
			}
			err = wr.Delta(key, w.lsn, chunk.Origin{}, chunk.BaseRequired, delta)
		}
		if err != nil {
			w.t.Fatal(err)
		}
	}
	if err := wr.Commit(progressAt(max(w.lsn, firstLSN+808))); err != nil {
		w.t.Fatal(err)
	}
	w.lsn = max(w.lsn, firstLSN+808)
	w.lsns = append(w.lsns, w.lsn)
}

// uploader is one over a store, with a registry of its own in a file that the next one opens again.
func (w *world) uploader(s store.Store, dir string) (*Uploader, *Local) {
	w.t.Helper()
	r := openLocal(w.t, dir)
	return New(Options{
		Store: s, Registry: r, History: w.s, Dir: dir, Every: time.Second, Bytes: 1 << 20, Archived: func(uint32) pg.LSN { return ^pg.LSN(0) }, Hurry: func() {},
		Root: func() (Root, bool) {
			return Root{Format: CompressedRoot, Cluster: "test", SystemID: 7, Major: 15, WALSegmentSize: wal.MinSegmentSize, History: wal.History{Timeline: 1}}, true
		},
	}), r
}

// compare holds pages of a store against the world's, at all LSNs up to one.
func (w *world) compare(s *chunk.Store, hi pg.LSN) {
	w.t.Helper()
	want, got := make(pg.Page, pg.BlockSize), make(pg.Page, pg.BlockSize)
	for _, at := range w.lsns {
		if at > hi || at < w.s.Oldest(testBranch) {
			continue
		}
		for range 10 {
			key := w.keys[w.rng.IntN(len(w.keys))]
			if err := w.s.Page(w.t.Context(), testBranch, key, at, want); err != nil {
				w.t.Fatal(err)
			}
			if err := s.Page(w.t.Context(), testBranch, key, at, got); err != nil {
				w.t.Fatalf("page %s at %s: %v", key, at, err)
			}
			if !bytes.Equal(want, got) {
				w.t.Fatalf("page %s at %s differs", key, at)
			}
		}
		w.compareScan(s, at)
	}
}

// compareChanges does the same for the blocks that changed in ranges up to an LSN. src has what the store lacks.
func (w *world) compareChanges(s *chunk.Store, src chunk.ChangeSource, hi pg.LSN) {
	w.t.Helper()
	oldest := w.s.Oldest(testBranch)
	for range 5 {
		after := oldest + pg.LSN(w.rng.Uint64N(uint64(hi-oldest)+1))
		q := chunk.ChangeQuery{Branch: testBranch, After: after, At: min(hi, after+pg.LSN(w.rng.IntN(20_000))), Source: src}
		want, got := map[pg.PageKey]bool{}, map[pg.PageKey]bool{}
		for _, key := range w.keys {
			if err := w.s.History(w.t.Context(), testBranch, key, func(v chunk.Version) error {
				if v.LSN > q.After && v.LSN <= q.At {
					want[key] = true
				}
				return nil
			}); err != nil {
				w.t.Fatal(err)
			}
		}
		err := s.ChangedBlocks(w.t.Context(), q, func(file pg.RelFileLocator, first pg.BlockNumber, n uint32) error {
			for i := range n {
				got[pg.PageKey{RelFileLocator: file, Block: first + i}] = true
			}
			return nil
		})
		if err != nil || !maps.Equal(got, want) {
			w.t.Fatalf("changed blocks in (%s, %s]: got %v, %v, want %v", q.After, q.At, got, err, want)
		}
	}
}

// compareScan does the same for consecutive pages that are read at once.
func (w *world) compareScan(s *chunk.Store, at pg.LSN) {
	w.t.Helper()
	key := w.keys[w.rng.IntN(len(w.keys))]
	want, got := make(pg.Page, pg.BlockSize), make([]byte, (1+w.rng.IntN(worldBlocks-int(key.Block)))*pg.BlockSize)
	if err := s.Pages(w.t.Context(), testBranch, key.RelFork, key.Block, at, got); err != nil {
		w.t.Fatalf("%d pages from %s at %s: %v", len(got)/pg.BlockSize, key, at, err)
	}
	for ; len(got) > 0; got = got[pg.BlockSize:] {
		if err := w.s.Page(w.t.Context(), testBranch, key, at, want); err != nil {
			w.t.Fatal(err)
		}
		if !bytes.Equal(want, got[:pg.BlockSize]) {
			w.t.Fatalf("page %s at %s differs in a scan", key, at)
		}
		key.Block++
	}
}

// uploaded uploads all, and opens a new store that has the metadata of that.
func (w *world) uploaded(u *Uploader, objects store.Store) *chunk.Store {
	w.t.Helper()
	w.must(u.upload(w.t.Context()))
	root, err := ReadRoot(w.t.Context(), objects)
	if err != nil {
		w.t.Fatal(err)
	}
	s := openStoreOf(w.t, w.s.SegmentBlocks())
	if _, err := RestoreMetadata(w.t.Context(), objects, s, root); err != nil {
		w.t.Fatal(err)
	}
	return s
}

// recover makes a store out of the objects alone, reads it while nothing is restored, restores all, and reads again.
func (w *world) recover(objects store.Store) pg.LSN {
	w.t.Helper()
	ctx := w.t.Context()
	root, err := ReadRoot(ctx, objects)
	if err != nil {
		w.t.Fatal(err)
	}
	r := restoredLocal(w.t, root)
	s := openStore(w.t)
	progress, err := RestoreMetadata(ctx, objects, s, root)
	if errors.Is(err, ErrNoRoot) {
		return 0 // nothing was whole when the root was written
	}
	if err != nil {
		w.t.Fatal(err)
	}
	src := NewSource(objects, r)
	s.SetSource(src)
	hi := progress[testBranch].Resume
	w.compare(s, hi)
	w.compareChanges(s, src, hi)
	f := &ShardRestorer{Source: src, Store: objects, Target: s, Log: slog.New(slog.DiscardHandler)}
	for list := f.missing(); len(list) > 0; list = f.missing() {
		if err := f.fill(ctx, list[0]); err != nil {
			w.t.Fatal(err)
		}
	}
	s.SetSource(nil)
	w.compare(s, hi)
	w.compareChanges(s, nil, hi)
	if _, err := s.Check(ctx, func(v chunk.Violation) { w.t.Errorf("recovered store: %+v", v) }); err != nil {
		w.t.Fatal(err)
	}
	return hi
}

func TestBackupAndRecovery(t *testing.T) {
	seed := randtest.Seed(t)
	w, objects, dir := newWorld(t, seed), storetest.NewMemory(), t.TempDir()
	counted := store.Count(objects)
	w.grow(120)
	for i := range 30 { // far enough for layers to be made one, and for bases to be made anew
		u, r := w.uploader(counted, dir)
		u.policy.maxLayers, u.policy.imageSaves, u.policy.imageShare = 12, 0, 1
		w.must(u.upload(t.Context()))
		if hi := r.Current(testBranch, placement.Metadata).LSN; hi != w.lsn {
			t.Fatalf("round %d: uploaded up to %s, not to %s", i, hi, w.lsn)
		}
		if i%6 == 0 {
			if hi := w.recover(objects); hi != w.lsn {
				t.Fatalf("round %d: recovered up to %s, not to %s", i, hi, w.lsn)
			}
		}
		before := counted.Usage().Puts
		w.must(u.upload(t.Context()))
		if n := counted.Usage().Puts - before; n != 0 {
			t.Errorf("round %d: %d puts where nothing is new", i, n)
		}
		if i%5 == 4 { // what lies below the horizon is in neither then
			low := max(w.s.Oldest(testBranch), w.lsns[i/2])
			if err := w.s.SetHorizon(testBranch, low, nil); err != nil {
				t.Fatal(err)
			}
			w.collectPages()
		}
		w.grow(200)
	}
	scrubbed(t, objects, dir, 0)
	c := collector(t, objects, dir)
	if _, err := c.Collect(t.Context(), true); err != nil {
		t.Fatal(err)
	}
	removed, err := c.Collect(t.Context(), false)
	if err != nil || len(removed) == 0 {
		t.Fatalf("%d objects removed, %v", len(removed), err)
	}
	w.recover(objects)
	scrubbed(t, objects, dir, 0)
}

func collector(t *testing.T, objects store.Store, dir string) *Collector {
	t.Helper()
	r := openLocal(t, dir)
	return &Collector{
		Store: objects, Registry: r, Branches: func() []uint32 { return []uint32{testBranch} }, Shards: testShards, Grace: -time.Hour,
	}
}

// scrubbed walks the backup and wants a number of problems.
func scrubbed(t *testing.T, objects store.Store, dir string, want int) {
	t.Helper()
	var found []string
	s := &Scrub{Store: objects, Registry: collector(t, objects, dir).Registry, Branches: []uint32{testBranch}, Shards: testShards, Note: func(string) {},
		Report: func(p string) { found = append(found, p) }}
	if err := s.Run(t.Context()); err != nil || len(found) != want {
		t.Errorf("scrub: %d problems, want %d: %s; %v", len(found), want, strings.Join(found, "; "), err)
	}
}

// TestUploadFaults lets each call of an upload fail in each way, and has another node recover from what is there at each moment.
func TestUploadFaults(t *testing.T) {
	testUploadFaults(t, map[string]storetest.Fault{
		"answer lost": {After: &store.Error{Kind: store.ErrUnavailable, Err: storetest.ErrInjected}},
	})
}

func TestUploadFaults_Slow(t *testing.T) {
	TestUploadFaults(t)
	testUploadFaults(t, map[string]storetest.Fault{
		"refused": {Err: &store.Error{Kind: store.ErrThrottled, Err: storetest.ErrInjected}},
		"denied":  {Err: &store.Error{Kind: store.ErrAuth, Err: storetest.ErrInjected}},
		"cut":     {Truncate: true},
		"flipped": {Flip: true},
	})
}

func testUploadFaults(t *testing.T, faults map[string]storetest.Fault) {
	for name, fault := range faults {
		t.Run(strings.ReplaceAll(name, " ", "_"), func(t *testing.T) {
			t.Parallel()
			randtest.EachCall(t, func(at int) bool { return uploadFault(t, fault, at) })
		})
	}
}

// failingAt returns a store that has a fault at one of its calls, and sets reached then.
func failingAt(objects store.Store, at int, fault storetest.Fault, reached *bool) store.Store {
	var calls atomic.Int64 // several layers are asked at once
	return &storetest.Faulty{Store: objects, Decide: func(string, string) storetest.Fault {
		if int(calls.Add(1))-1 != at {
			return storetest.Fault{}
		}
		*reached = true
		return fault
	}}
}

func uploadFault(t *testing.T, fault storetest.Fault, at int) (reached bool) {
	w, objects, dir := newWorld(t, 1), storetest.NewMemory(), t.TempDir()
	faulty := failingAt(objects, at, fault, &reached)
	var promised pg.LSN
	w.grow(60)
	for range 3 {
		u, r := w.uploader(faulty, dir)
		for attempt := 0; ; attempt++ {
			err := u.upload(t.Context())
			if _, rerr := ReadRoot(t.Context(), objects); rerr == nil && (err != nil || attempt > 0) {
				if hi := w.recover(objects); hi < promised {
					t.Fatalf("fault at call %d: recovered up to %s, %s was there before", at, hi, promised)
				}
			} else if rerr != nil && !errors.Is(rerr, ErrNoRoot) {
				t.Fatal(rerr)
			}
			if err == nil {
				break
			}
			if attempt == 5 {
				t.Fatalf("fault at call %d: it does not end: %v", at, err)
			}
		}
		promised = r.Current(testBranch, placement.Metadata).LSN
		if promised != w.lsn {
			t.Fatalf("fault at call %d: up to %s, not to %s", at, promised, w.lsn)
		}
		w.grow(60)
	}
	if _, err := collector(t, objects, dir).Collect(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	scrubbed(t, objects, dir, 0)
	return reached
}

func TestDamageIsFound(t *testing.T) {
	w, objects, dir := newWorld(t, 3), storetest.NewMemory(), t.TempDir()
	w.grow(60)
	u, _ := w.uploader(objects, dir)
	w.must(u.upload(t.Context()))
	for _, kind := range []string{layersDir, manifestsDir} {
		var names []string
		if err := objects.List(t.Context(), kind, func(i store.Info) error {
			names = append(names, i.Name)
			for range 20 {
				at := w.rng.Int64N(i.Size)
				objects.Flip(i.Name, at)
				scrubbed(t, objects, dir, 1)
				objects.Flip(i.Name, at)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if len(names) == 0 {
			t.Errorf("no objects %s", kind)
		}
	}
	scrubbed(t, objects, dir, 0)
}

// deposed is the registry of a node that was paused while another took over: it learns so when it asks.
type deposed struct {
	*Local
	leads bool
}

func (d *deposed) Leads() bool { return d.leads }

func (d *deposed) ReadBarrier(context.Context) error {
	d.leads = false
	return nil
}

func (d *deposed) Set(context.Context, uint32, placement.Shard, Current, Next) error {
	return fmt.Errorf("%w: the shard has another epoch", ErrConflict)
}

// TestOldOwnerChangesNothing: a node that lost its shards in its sleep neither deletes nor replaces anything.
func TestOldOwnerChangesNothing(t *testing.T) {
	w, objects, dir := newWorld(t, 4), storetest.NewMemory(), t.TempDir()
	w.grow(60)
	u, _ := w.uploader(objects, dir)
	w.must(u.upload(t.Context()))
	hi := w.lsn
	c := collector(t, objects, dir)
	old := &deposed{Local: c.Registry.(*Local), leads: true}
	w.grow(60)
	late, _ := w.uploader(objects, t.TempDir())
	late.opt.Registry = old
	if err := late.upload(t.Context()); !errors.Is(err, ErrConflict) {
		t.Errorf("an upload of an old owner: %v", err)
	}
	c.Registry = old
	old.leads = true
	if removed, err := c.Collect(t.Context(), false); !errors.Is(err, ErrNotLeader) || len(removed) != 0 {
		t.Errorf("an old leader deleted %v: %v", removed, err)
	}
	if got := w.recover(objects); got != hi {
		t.Errorf("recovered up to %s, not to %s", got, hi)
	}
}

func TestRef(t *testing.T) {
	want := Ref{Object: "manifests/1/ab", Offset: 5, Length: 7, CRC: 0xfeed}
	if got, err := ParseRef(want.String()); err != nil || got != want {
		t.Errorf("%+v, %v", got, err)
	}
	for _, text := range []string{"a", "a:b:c:d", "a:1:2", "../a:1:2:3", "a:-1:2:3", "a:1:0:3"} {
		if r, err := ParseRef(text); err == nil {
			t.Errorf("%q became %+v", text, r)
		}
	}
}

// TestShardThatCantBeFilled: it comes after all others, and its error stays until it is filled.
func TestShardThatCantBeFilled(t *testing.T) {
	w, objects, dir := newWorld(t, randtest.Seed(t)), storetest.NewMemory(), t.TempDir()
	w.grow(200)
	u, r := w.uploader(objects, dir)
	s := w.uploaded(u, objects)
	f := &ShardRestorer{Source: NewSource(objects, r), Store: objects, Target: s, Log: slog.New(slog.DiscardHandler)}
	broken, ok := f.next(t.Context())
	if !ok {
		t.Fatal("no shard is missing")
	}
	why := errors.New("broken")
	f.filled(t.Context(), broken, why)
	for left := len(f.missing()); left > 0; left-- {
		key, ok := f.next(t.Context())
		if !ok || (key == broken) != (left == 1) {
			t.Fatalf("%v, %v with %d left", key, ok, left)
		}
		if _, err := f.Status(); !errors.Is(err, why) {
			t.Errorf("with %d left: %v", left, err)
		}
		err := f.fill(t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		f.filled(t.Context(), key, nil)
	}
	if _, ok := f.next(t.Context()); ok {
		t.Error("a shard is missing after all were filled")
	}
	if left, err := f.Status(); left != 0 || err != nil {
		t.Errorf("%d left, %v", left, err)
	}
}

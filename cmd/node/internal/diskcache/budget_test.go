package diskcache

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/peer"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/storetest"
	"everpage/redo"
	"everpage/wal/pg"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func firstPage(rel pg.Oid) pg.PageKey {
	return pg.PageKey{Spc: pg.DefaultTablespace, DB: 5, Rel: rel}
}

// durable is how far the test's store has flushed.
const durable = 0x5000

// newCache returns a cache over one shard with relations 1 to 3 on branch 1, of which nothing is uploaded.
func newCache(t *testing.T) *Cache {
	log, peers, dir := slog.New(slog.DiscardHandler), peer.New(&link.Dialer{}), t.TempDir()
	c, err := cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0",
		Shards: 1, SegmentBlocks: pg.SegmentBlocks, Peers: peers, Logger: log, FastGossip: true,
	})
	must(t, err)
	t.Cleanup(func() { c.Close() })
	for _, cmd := range []command.Command{
		&command.Attach{Conninfo: "host=primary", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: c.ID()},
		&command.SetBranch{Timeline: 1, Start: 0x1000, Importer: c.ID(), Imported: true, Main: true},
	} {
		_, err := c.Propose(t.Context(), cmd)
		must(t, err)
	}
	pages, err := chunk.Open(chunk.Options{Dir: dir, Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1, Shards: 1})
	must(t, err)
	t.Cleanup(func() { must(t, pages.Close()) })
	registry, bucket := objectstore.NewRegistry(c, pages, peers, time.Hour, log), storetest.NewMemory()
	trimmer := NewTrimmer(TrimOptions{
		State: c.State, Store: pages, Registry: registry, Verifier: &backup.Verifier{Source: backup.NewSource(bucket, registry), Store: bucket}, Log: log,
	})
	objects := &objectstore.Objects{Registry: registry, Source: backup.NewSource(bucket, registry)}
	b := New(Options{Data: dir, Bytes: 1 << 30, Store: pages, Objects: objects, Trimmer: trimmer, Log: log})
	b.objects.Uploader = backup.New(backup.Options{
		Store: bucket, Registry: registry, History: pages, Root: func() (backup.Root, bool) { return backup.Root{}, false },
		Archived: func(uint32) pg.LSN { return math.MaxUint64 }, Hurry: func() {}, Dir: t.TempDir(), Every: time.Hour, Bytes: math.MaxUint64,
	})
	rewrite(t, b, 0x1000, durable)
	return b
}

// rewrite gives all pages new contents at an LSN, and flushes the store up to another.
func rewrite(t *testing.T, b *Cache, at, end pg.LSN) {
	w, err := b.store.Writer(1)
	must(t, err)
	defer w.Close()
	random, page := rand.NewChaCha8([32]byte{byte(at >> 12)}), make(pg.Page, pg.BlockSize)
	for rel := pg.Oid(1); rel <= 3; rel++ {
		for key := firstPage(rel); key.Block < 64; key.Block++ {
			_, _ = random.Read(page)
			must(t, w.Image(key, at, chunk.Origin{}, page))
		}
	}
	must(t, w.Commit(chunk.Progress{Start: 0x1000, Consistent: 0x1000, Readable: end, Resume: end}))
	must(t, b.store.Flush())
}

// backUp uploads all that the store has.
func backUp(t *testing.T, b *Cache) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { _ = b.objects.Uploader.Run(ctx) })
	must(t, b.objects.Uploader.Now(ctx))
}

// upload records that the object store has the shard and the metadata up to an LSN.
func upload(t *testing.T, b *Cache, lsn pg.LSN) {
	uploadShard(t, b, 0, lsn)
	uploadShard(t, b, placement.Metadata, lsn)
}

func uploadShard(t *testing.T, b *Cache, shard placement.Shard, lsn pg.LSN) {
	r := b.objects.Registry
	must(t, r.Set(t.Context(), 1, shard, r.Current(1, shard), backup.Next{Ref: fmt.Sprint("manifest-", shard, "-", uint64(lsn)), LSN: lsn}))
}

func TestOnlyUploadedAndDurableVersionsAreEvicted(t *testing.T) {
	b := newCache(t)
	must(t, b.evictColdest(t.Context(), math.MaxUint64, math.MaxInt64))
	if n := b.evicted(); n != 0 {
		t.Fatalf("%d chunks were evicted before any upload", n)
	}
	uploadShard(t, b, 0, durable-0x2000)
	if list, err := b.victims(t.Context(), math.MaxInt64); len(list) != 0 || err != nil {
		t.Errorf("victims before the metadata is uploaded: %+v, %v", list, err)
	}
	for _, uploaded := range []pg.LSN{durable - 0x1000, durable + 0x1000} {
		upload(t, b, uploaded)
		list, err := b.victims(t.Context(), math.MaxInt64)
		must(t, err)
		want := min(uploaded, durable)
		if len(list) != 3 || slices.ContainsFunc(list, func(v victim) bool { return v.what.UpTo != want }) {
			t.Errorf("uploaded up to %s: victims %+v, want 3 up to %s", uploaded, list, want)
		}
	}
}

func TestLeastRecentlyReadIsEvictedFirst(t *testing.T) {
	b := newCache(t)
	backUp(t, b)
	for second, rel := range []pg.Oid{2, 3, 1} {
		b.clock.Store(int64(100 + second))
		b.Read(firstPage(rel), 0x1000)
	}
	for _, step := range []struct {
		bytes      uint64
		readBefore int64
		want       []pg.Oid
	}{
		{1, math.MaxInt64, []pg.Oid{2}},
		{math.MaxUint64, 101, []pg.Oid{2, 3}},
	} {
		must(t, b.evictColdest(t.Context(), step.bytes, step.readBefore))
		var evicted []pg.Oid
		for rel := pg.Oid(1); rel <= 3; rel++ {
			if !b.store.ChunkCoverage(1, placement.ChunkOf(firstPage(rel), pg.SegmentBlocks)).Complete {
				evicted = append(evicted, rel)
			}
		}
		if !slices.Equal(evicted, step.want) || b.Status().Evictions != uint64(len(step.want)) {
			t.Fatalf("evicted relations %v in %d evictions, want %v", evicted, b.Status().Evictions, step.want)
		}
	}
}

func TestOnlyRecentReadsBringAChunkBack(t *testing.T) {
	b := newCache(t)
	backUp(t, b)
	must(t, b.evictColdest(t.Context(), math.MaxUint64, math.MaxInt64))
	b.Read(firstPage(1), 0x1000)
	if got := b.wanted(t.Context()); got != nil {
		t.Errorf("a read of the oldest moment brings back %s", got.chunk)
	}
	p, _ := b.store.Progress(1)
	b.Read(firstPage(2), p.Readable)
	if got := b.wanted(t.Context()); got == nil || got.chunk != placement.ChunkOf(firstPage(2), pg.SegmentBlocks) {
		t.Errorf("a read of the newest moment of relation 2 brings back %+v", got)
	}
}

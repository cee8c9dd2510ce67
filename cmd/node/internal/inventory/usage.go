package inventory

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	// UsageEvery is how often a node measures what its chunks take on disk, and the leader asks all nodes.
	UsageEvery = 30 * time.Second
	// A store whose size has changed by less than leastChange is measured only after measureAnew.
	leastChange = 256 << 10
	measureAnew = 10 * time.Minute
	// usageShare bounds the part of its time that a node measures.
	usageShare = 20
	// readsOver is how long it takes until a change of the rate of reads is seen for the most part.
	readsOver = time.Minute
	// sampled is how many reads go by for one that is counted for its chunk.
	sampled = 32
	// sampledChunks bounds the chunks that reads are counted for, reported those that are told to the leader.
	sampledChunks, reportedChunks = 4096, 32
)

// Usage is what this node's shards cost it: bytes on disk, and pages read and written.
type Usage struct {
	store         *chunk.Store
	segmentBlocks uint32

	reads []atomic.Uint64 // by shard, since the start
	turn  atomic.Uint64

	mu     sync.Mutex
	hot    map[placement.Chunk]uint64 // sampled reads since the last look
	at     time.Time                  // of the last look
	seen   []uint64                   // reads at that time
	rates  []float64
	hotter map[placement.Chunk]float64
	writes writeRates
	bytes  []uint64
	huge   []chunk.ChunkUsage // the largest, by size
}

// NewUsage knows of nothing yet.
func NewUsage(store *chunk.Store) *Usage {
	u := newUsage(store.Shards(), store.SegmentBlocks())
	u.store = store
	return u
}

func newUsage(shards, segmentBlocks uint32) *Usage {
	return &Usage{
		segmentBlocks: segmentBlocks,
		reads:         make([]atomic.Uint64, shards),
		hot:           map[placement.Chunk]uint64{},
		at:            time.Now(),
		seen:          make([]uint64, shards),
		rates:         make([]float64, shards),
		hotter:        map[placement.Chunk]float64{},
		writes:        writeRates{counts: make([]uint64, shards), rates: make([]float64, shards)},
		bytes:         make([]uint64, shards),
	}
}

// Read counts the read of a page.
func (u *Usage) Read(key pg.PageKey) {
	c := placement.ChunkOf(key, u.segmentBlocks)
	u.reads[placement.ShardOf(c, uint32(len(u.reads)))].Add(1)
	if u.turn.Add(1)%sampled != 0 {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, known := u.hot[c]; known || len(u.hot) < sampledChunks {
		u.hot[c]++
	}
}

// look brings the rates up to a time, at which the shards have had so many writes.
func (u *Usage) look(now time.Time, writes []uint64) {
	u.mu.Lock()
	defer u.mu.Unlock()
	seconds := now.Sub(u.at).Seconds()
	if seconds <= 0 {
		return
	}
	u.writes.update(writes, now.Sub(u.at))
	u.at = now
	weight := 1 - math.Exp(-seconds/readsOver.Seconds())
	for i := range u.rates {
		n := u.reads[i].Load()
		u.rates[i] += weight * (float64(n-u.seen[i])/seconds - u.rates[i])
		u.seen[i] = n
	}
	for c := range u.hotter {
		u.hotter[c] -= weight * u.hotter[c]
		if u.hotter[c] < 1 {
			delete(u.hotter, c)
		}
	}
	for c, n := range u.hot {
		u.hotter[c] += weight * float64(n) * sampled / seconds
	}
	clear(u.hot)
}

// Measure looks at what is on disk and read, again and again, until ctx ends.
func (u *Usage) Measure(ctx context.Context, duties *duty.Board) error {
	wait := duties.Scale(UsageEvery) / 10
	var measured time.Time
	var size uint64 // of the store then
	for retry.Sleep(ctx, wait) == nil {
		began := time.Now()
		u.look(began, u.store.ShardWrites())
		now := u.store.Stats().DiskBytes
		wait = duties.Scale(UsageEvery)
		if max(now, size)-min(now, size) < leastChange && began.Sub(measured) < measureAnew {
			continue
		}
		measured, size = began, now
		bytes := make([]uint64, u.store.Shards())
		var huge []chunk.ChunkUsage
		var errs []error
		for _, b := range u.store.Branches() {
			err := u.store.Usage(ctx, b, func(c chunk.ChunkUsage) error {
				bytes[c.Shard] += c.Bytes
				if c.Bytes >= placement.DefaultPolicy().MinBytes/2 {
					huge = append(huge, c)
				}
				return nil
			})
			errs = append(errs, err)
		}
		duties.Report(duty.Housekeeping, "measuring the shards", errors.Join(errs...))
		slices.SortFunc(huge, func(a, b chunk.ChunkUsage) int { return cmp.Compare(b.Bytes, a.Bytes) })
		u.mu.Lock()
		u.bytes, u.huge = bytes, huge[:min(len(huge), reportedChunks)]
		u.mu.Unlock()
		wait = max(duties.Scale(UsageEvery), usageShare*time.Since(began))
	}
	return ctx.Err()
}

// Report is what the leader is told: all shards that cost something, and the chunks that stand out. Work is the pages read a second.
func (u *Usage) Report() map[placement.Place]placement.Load {
	u.mu.Lock()
	defer u.mu.Unlock()
	out := map[placement.Place]placement.Load{}
	for i := range u.bytes {
		load := placement.Load{Bytes: u.bytes[i], Work: uint64(u.rates[i]), Writes: uint64(u.writes.rates[i])}
		if load != (placement.Load{}) {
			out[placement.Place{Shard: placement.Shard(i)}] = load
		}
	}
	add := func(c placement.Chunk, bytes uint64) {
		p := placement.Place{Shard: placement.ShardOf(c, uint32(len(u.bytes))), Chunk: c}
		out[p] = placement.Load{Bytes: out[p].Bytes + bytes, Work: uint64(u.hotter[c])}
	}
	for _, c := range u.huge {
		add(c.Chunk, c.Bytes)
	}
	list := slices.SortedFunc(maps.Keys(u.hotter), func(a, b placement.Chunk) int { return cmp.Or(cmp.Compare(u.hotter[b], u.hotter[a]), a.Compare(b)) })
	for _, c := range list[:min(len(list), reportedChunks)] {
		add(c, 0)
	}
	return out
}

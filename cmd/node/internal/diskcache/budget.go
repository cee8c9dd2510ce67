// Package diskcache enforces a node's local history limit and disk budget by evicting versions that the object store
// has.
package diskcache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// Cache keeps what a node takes on disk below a budget. Beyond a mark it trims old versions, until another mark is reached.
// If that is not enough, the chunks that were read longest ago are evicted up to what the store has of them. Reads of
// those ask the store. What is read again comes back where there is room, or where others were not read for longer.
//
// Compactions write tables beside those that they replace. What they take for a while is not what eviction goes by, since nothing that is evicted would make it less: the
// marks leave room for it, and the store keeps its compactions as small as that (chunk.Options.DiskBytes).
//
// Each source has a Cache, whose marks are its part of the node's: see Shares.
type Cache struct {
	opt     Options
	store   *chunk.Store
	objects *objectstore.Objects
	shares  *Shares
	marks   marks // of the node
	clock   atomic.Int64
	full    atomic.Bool // less is free than a mark, as of the last look
	reads   sync.Map    // placement.Chunk → *chunkReads

	mu   sync.Mutex
	last Status
}

const (
	// mostPassing is what the compactions of any store take together, about.
	mostPassing = 2 << 30
	// budgetEvery is how often the disk is looked at, budgetShare bounds the part of its time that a node does.
	budgetEvery = 200 * time.Millisecond
	budgetShare = 50
	// A source whose size has not changed waits idleStep for each source of the node, so idle ones together cost no more than a few.
	idleStep = 40 * time.Millisecond
	// Chunks that take less are not worth it, while there are others.
	leastChunk = 4 << 10
	// evictTogether is how many chunks go in one step.
	evictTogether = 64
	// colder is for how much longer a chunk must not have been read than another one that comes in its place.
	colder = 60
)

// Options say what a Cache works with.
type Options struct {
	Data    string  // the directory that is measured
	Others  string  // directory in Data that has one for each other source; "": there is none
	Spool   string  // of it, where received WAL lies
	Bytes   uint64  // the budget of the node
	Run     uint64  // bytes of versions that are gathered in memory and then come at once
	Shares  *Shares // of the node; nil: there is only this source
	Store   *chunk.Store
	Objects *objectstore.Objects
	Trimmer *Trimmer
	Log     *slog.Logger
	Duties  *duty.Board
}

// Status is how the budget is kept. Budget and Used are those of the node, the rest is about one source.
type Status struct {
	Budget    uint64
	Used      uint64 // of pages, and of WAL
	Evicted   uint64 // chunks that are answered from the object store now
	Evictions uint64 // since the start
	Fills     uint64 // chunks that came back since then
	Err       string // why it takes more than it may
}

// passing is how much of a budget is left free for compactions.
func passing(budget uint64) uint64 { return max(budget/16, min(budget/3, mostPassing)) }

// New evicts nothing until it runs.
func New(opt Options) *Cache {
	b := &Cache{opt: opt, store: opt.Store, objects: opt.Objects, shares: cmp.Or(opt.Shares, &Shares{}), last: Status{Budget: opt.Bytes}}
	b.marks.high = opt.Bytes - passing(opt.Bytes) - opt.Run
	b.marks.low = b.marks.high - opt.Bytes/8
	b.clock.Store(time.Now().Unix())
	return b
}

// marks bound what stays on disk.
type marks struct{ high, low uint64 }

// high is the mark beyond which the source shrinks.
func (b *Cache) high() uint64 { return b.shares.allowance(b.opt.Data, b.marks.high) }

// low is the mark to which it shrinks then, and up to which it may fetch more.
func (b *Cache) low() uint64 { return b.shares.allowance(b.opt.Data, b.marks.low) }

// chunkReads is what is known of the reads of a chunk since the start.
type chunkReads struct {
	last   atomic.Int64  // time, in seconds
	newest atomic.Uint64 // LSN
}

// Read notes that a page was asked for at an LSN.
func (b *Cache) Read(key pg.PageKey, at pg.LSN) {
	c := placement.ChunkOf(key, b.store.SegmentBlocks())
	v, ok := b.reads.Load(c)
	if !ok {
		v, _ = b.reads.LoadOrStore(c, &chunkReads{})
	}
	r := v.(*chunkReads)
	r.last.Store(b.clock.Load())
	if uint64(at) > r.newest.Load() { // a lost race only delays a fill until the next read
		r.newest.Store(uint64(at))
	}
}

// lastRead is when a chunk was read last, and the newest LSN at which it was; zeros if it was not since the start.
func (b *Cache) lastRead(c placement.Chunk) (when int64, newest pg.LSN) {
	if v, ok := b.reads.Load(c); ok {
		r := v.(*chunkReads)
		return r.last.Load(), pg.LSN(r.newest.Load())
	}
	return 0, 0
}

// stays measures the source, and returns what of its disk space does not go by itself.
func (b *Cache) stays() uint64 {
	passing := b.store.Stats().Passing
	all := uint64(b.objects.Uploader.Gathered())
	for _, path := range entries(b.opt.Data) {
		if path != b.opt.Others {
			all += uint64(disk.Used(path))
		}
	}
	u := usage{all, all - min(passing, all)}
	b.shares.record(b.opt.Data, u)
	return u.stays
}

// Room tells whether something may come that takes so much.
func (b *Cache) Room(bytes int64) bool { return b.stays()+uint64(max(bytes, 0)) <= b.low() }

// Free is how much may come if all goes that can be evicted now.
func (b *Cache) Free(ctx context.Context) (uint64, error) {
	list, err := b.victims(ctx, math.MaxInt64)
	if err != nil {
		return 0, err
	}
	stays := b.stays()
	for i := range list {
		stays -= min(stays, list[i].bytes)
	}
	high := b.high()
	return high - min(high, stays), nil
}

// Full tells whether less is free than is to be, as of the last look.
func (b *Cache) Full() bool { return b.full.Load() }

// Run watches the disk until ctx ends.
func (b *Cache) Run(ctx context.Context) error {
	defer b.shares.join(b.opt.Data)()
	wait, before := budgetEvery, uint64(0)
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case now := <-time.After(wait):
			b.clock.Store(now.Unix())
		}
		began := time.Now()
		if b.opt.Others != "" {
			b.shares.measureStopped(b.opt.Others)
		}
		used := b.stays()
		all, sources := b.shares.total()
		wait = max(budgetEvery, budgetShare*time.Since(began))
		if used == before {
			wait = max(wait, time.Duration(sources)*idleStep)
		}
		before = used
		b.note(func(l *Status) { l.Used, l.Evicted = all, b.evicted() })
		err := b.adjust(ctx, used)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		b.report(err)
	}
}

// adjust shrinks a source that takes too much, and otherwise brings back what is wanted.
func (b *Cache) adjust(ctx context.Context, used uint64) error {
	b.full.Store(used > b.low())
	if used <= b.high() {
		return b.fill(ctx, used)
	}
	err := b.shrink(ctx)
	if used = b.stays(); err == nil && used > b.high() {
		return b.why(used)
	}
	return err
}

// shrink gives up old versions, and current pages only if the source still takes too much then.
func (b *Cache) shrink(ctx context.Context) error {
	err := b.trim(ctx, b.low())
	if used := b.stays(); used > b.high() {
		err = errors.Join(err, b.evictColdest(ctx, used-min(used, b.low()), math.MaxInt64))
	}
	return err
}

// trim gives up old versions until the source takes at most so many bytes, or has none left.
func (b *Cache) trim(ctx context.Context, most uint64) (err error) {
	for used, more := b.stays(), true; more && used > most; used = b.stays() {
		more, err = b.opt.Trimmer.Shed(ctx, used-most)
	}
	return err
}

// note changes what status shows.
func (b *Cache) note(fn func(l *Status)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	fn(&b.last)
}

// report records the outcome of adjust. The node continues to run either way.
func (b *Cache) report(err error) {
	b.note(func(l *Status) {
		if l.Err = ""; err != nil {
			l.Err = err.Error()
		}
	})
	if all, _ := b.shares.total(); errors.Is(err, errNothingToEvict) && all <= b.opt.Bytes {
		err = nil // the node uses the room for compactions, but keeps its budget
	}
	b.opt.Duties.Report(duty.Budget, "", err)
}

var errNothingToEvict = errors.New("nothing more can be evicted")

// evicted counts the chunks of which less is here than of their shards.
func (b *Cache) evicted() (n uint64) {
	for _, branch := range b.store.Branches() {
		n += uint64(len(b.store.Evicted(branch)))
	}
	return n
}

// why explains that nothing more can go.
func (b *Cache) why(used uint64) error {
	spool := uint64(disk.Used(b.opt.Spool))
	lag, at := b.objects.Lag()
	return fmt.Errorf("%d bytes are in use, including %d of WAL, but a budget of %d allows this source %d for resident data; %w: "+
		"the remaining data is newer than the backup (%d bytes behind, at %s), too small, or being written",
		used, spool, b.opt.Bytes, b.high(), errNothingToEvict, lag, at)
}

// victim is a chunk that may be evicted.
type victim struct {
	branch uint32
	shard  placement.Shard
	what   chunk.Eviction
	bytes  uint64
	read   int64
}

// victims lists what may be evicted, what was read longest ago first.
func (b *Cache) victims(ctx context.Context, before int64) (list []victim, err error) {
	for _, branch := range b.store.Branches() {
		if b.objects.Registry.Current(branch, placement.Metadata).Ref == "" {
			continue // no page can be read from the object store without it
		}
		durable, _ := b.store.Durable(branch)
		err := b.store.Usage(ctx, branch, func(u chunk.ChunkUsage) error {
			upTo := min(b.objects.Registry.Current(branch, u.Shard).LSN, durable.Resume)
			have := b.store.ChunkCoverage(branch, u.Chunk)
			read, _ := b.lastRead(u.Chunk)
			v := victim{branch, u.Shard, chunk.Eviction{Chunk: u.Chunk, UpTo: upTo}, u.Bytes, read}
			switch {
			case upTo == 0, !have.Owned, have.From > upTo, !have.Complete && have.From == upTo, u.Bytes < leastChunk, v.read > before:
				return nil
			case !have.Complete: // only what came since it was evicted before
				if p, _ := b.store.Progress(branch); p.Readable > have.From {
					v.bytes = uint64(float64(u.Bytes) * float64(upTo-have.From) / float64(p.Readable-have.From))
				}
			}
			list = append(list, v)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(list, func(x, y victim) int { return cmp.Or(cmp.Compare(x.read, y.read), cmp.Compare(y.bytes, x.bytes)) })
	return list, nil
}

// evictColdest evicts about so many bytes of chunks that were not read after a time.
func (b *Cache) evictColdest(ctx context.Context, bytes uint64, before int64) error {
	list, err := b.victims(ctx, before)
	if err != nil {
		return err
	}
	var gone uint64
	var errs []error
	var unverified error
	for len(list) > 0 && gone < bytes {
		var together []victim
		for len(list) > 0 && gone < bytes && len(together) < evictTogether && (len(together) == 0 || list[0].branch == together[0].branch) {
			if err := b.verify(ctx, &list[0]); err != nil {
				unverified = err
				list = slices.DeleteFunc(list, sameShard(list[0]))
				continue
			}
			gone += list[0].bytes
			together = append(together, list[0])
			list = list[1:]
		}
		if err := b.evict(ctx, together); err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, unverified, b.store.Reclaim(ctx))...)
}

func sameShard(v victim) func(victim) bool {
	return func(other victim) bool { return other.branch == v.branch && other.shard == v.shard }
}

// verify fails unless the object store is known to have what would be evicted.
func (b *Cache) verify(ctx context.Context, v *victim) error {
	_, err := b.opt.Trimmer.Verify(ctx, v.branch, v.shard, b.store.ChunkCoverage(v.branch, v.what.Chunk).From, v.what.UpTo)
	return err
}

// evict evicts chunks of a branch in one step, or, where that can't be, each for itself.
func (b *Cache) evict(ctx context.Context, list []victim) error {
	if len(list) == 0 {
		return nil
	}
	what := make([]chunk.Eviction, len(list))
	for i := range list {
		what[i] = list[i].what
	}
	err := b.store.Evict(ctx, list[0].branch, what...)
	if err == nil {
		b.note(func(l *Status) { l.Evictions += uint64(len(list)) })
		b.opt.Log.Info("evicted chunks; their pages are read from the object store", "branch", list[0].branch, "chunks", len(list), "read_last", list[len(list)-1].read)
		return nil
	}
	if len(list) == 1 || ctx.Err() != nil {
		return err
	}
	var errs []error
	for i := range list {
		errs = append(errs, b.evict(ctx, list[i:i+1]))
	}
	return errors.Join(errs...)
}

// back is a chunk that is to come back.
type back struct {
	branch uint32
	chunk  placement.Chunk
	read   int64
}

// wanted is the evicted chunk that was read last, if that was lately. Reads of old moments do not count: a fill downloads
// the chunk's history but keeps only its recent part, so they would still go to the object store.
func (b *Cache) wanted(ctx context.Context) (best *back) {
	for _, branch := range b.store.Branches() {
		start := b.opt.Trimmer.FillStart(branch, true)
		for _, c := range b.store.Evicted(branch) {
			read, newest := b.lastRead(c)
			hot := read >= b.clock.Load()-colder && newest >= min(start, b.store.ChunkCoverage(branch, c).From)
			if hot && (best == nil || read > best.read) && !b.objects.Source.Damaged(ctx, branch, placement.ShardOf(c, b.store.Shards())) {
				best = &back{branch, c, read}
			}
		}
	}
	return best
}

// fill brings the chunk back that is wanted most.
func (b *Cache) fill(ctx context.Context, used uint64) error {
	const task = "fetching evicted chunks"
	best := b.wanted(ctx)
	if best == nil {
		b.opt.Duties.Forget(duty.Housekeeping, task)
		return nil
	}
	size, err := b.objects.Restorer.ChunkBytes(ctx, best.branch, best.chunk)
	if err != nil {
		return nil // the store is away: backups say so
	}
	low, high := b.low(), b.high()
	if most := low - min(low, uint64(size)); used > most {
		if uint64(size) > high {
			return nil // it would never fit
		}
		err := b.trim(ctx, most)
		if used = b.stays(); err == nil && used > most {
			err = b.evictColdest(ctx, used-most, best.read-colder)
		}
		if err != nil || b.stays()+uint64(size) > high {
			return err
		}
	}
	err = b.objects.Restorer.Chunk(ctx, best.branch, best.chunk)
	b.opt.Duties.Report(duty.Housekeeping, task, err)
	if err != nil {
		return nil // its pages are still read from the object store
	}
	b.note(func(l *Status) { l.Fills++ })
	b.opt.Log.Info("fetched an evicted chunk from the object store", "branch", best.branch, "chunk", best.chunk, "bytes", size)
	return nil
}

// Status is how the budget is kept.
func (b *Cache) Status() Status {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.last
}

package chunk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/time/rate"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file implements garbage collection. At or below the horizon, it keeps only what is needed for reads at the
// horizon, at pins, at fork points and just before database copies. A page keeps one image for each of these, at the
// LSN of the version that the image replaces. Pages whose coverage starts above the horizon (see Trim) are collected up
// to that start by the same rules.
//
// The horizon is durable before anything is deleted, and a read checks it again after acquiring its reader. A read
// therefore finds all versions that it needs or is rejected.
//
// The collector measures one key range at a time without locks. If enough is garbage, it writes the survivors to a
// table that atomically replaces the range, holding Store.covering and Store.tables.
//
// A size entry that cut pages off is deleted only if a newer one cuts off the same pages for all remaining reads.
// Otherwise it stays, because a layer may bring those pages back. For the last entry of a dropped fork, see forget.go.

// CollectOptions limits the cost of garbage collection. A zero field selects the default.
type CollectOptions struct {
	BytesPerSecond int64           // maximum scan rate; default 32 MiB, negative for none
	Worth          float64         // fraction of a key range that must be garbage for a rewrite; default 0.25
	Note           func(Collected) // if set, receives the running totals after each key range
	Resume         bool            // Collect continues the lineage's unfinished pass, if there is one; see LastPass

	// Backup returns what the lineage's layers in the object store still serve: zero if that is unknown, and the largest
	// From if there is no object store. If it is nil, each dropped fork and removed object keeps one version.
	Backup func(context.Context) Served
}

// Collected holds the statistics of a garbage collection.
type Collected struct {
	Bytes, Versions uint64 // scanned
	GoneBytes       uint64 // estimated bytes deleted, or deletable in a dry run
	GoneVersions    uint64
	Rewritten       int // key ranges replaced
}

const (
	pieceBytes    = 8 << 20 // value bytes after which a key range ends
	pieceVersions = 200_000

	// droppedWeight is the garbage that a dropped fork counts for beside its pages. These may be tiny, but keep the fork
	// from being forgotten.
	droppedWeight = 64 << 10
)

// SetHorizon sets the oldest readable LSN of a lineage, and the pins that remain readable below it. It takes effect
// immediately and becomes durable with the next flush. Collect frees the space.
//
// It fails with ErrBelowHorizon if the horizon would move back or a pin is no longer retained, and with ErrNotYet if
// the horizon is beyond the durable Progress.Resume or the lineage is not yet consistent.
func (s *Store) SetHorizon(branch uint32, horizon pg.LSN, pins []pg.LSN) error {
	b := s.branch(branch)
	fail := func(err error) error {
		return fmt.Errorf("could not advance the horizon of lineage %d to %s: %w", branch, horizon, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	p := b.current()
	switch {
	case s.closing:
		return fail(ErrClosed)
	case p == nil:
		return fail(ErrNoBranch)
	case b.durable == nil || horizon > b.durable.Resume || p.Consistent == 0:
		return fail(fmt.Errorf("%w: earlier WAL would be replayed after a crash", ErrNotYet))
	case horizon < p.Horizon:
		return fail(fmt.Errorf("%w: it is already at %s", ErrBelowHorizon, p.Horizon))
	}
	n := *p
	n.Horizon, n.Pins = horizon, nil
	for _, pin := range pins {
		if pin < p.Horizon && !slices.Contains(p.Pins, pin) {
			return fail(fmt.Errorf("pin %s: %w", pin, ErrBelowHorizon))
		}
		if pin < horizon {
			n.Pins = append(n.Pins, pin)
		}
	}
	slices.Sort(n.Pins)
	n.Pins = slices.Compact(n.Pins)
	b.progress.Store(&n)
	b.dirty = true
	return nil
}

// Collect deletes the versions below the horizon that no read needs. It skips incomplete shards, and key ranges with
// little garbage. Writers and readers may run concurrently. It fails with ErrFull if there is no space for a rewrite.
func (s *Store) Collect(ctx context.Context, branch uint32, opt CollectOptions) (Collected, error) {
	c, err := newCollector(ctx, s, branch, opt)
	if err != nil {
		return Collected{}, err
	}
	return c.runPass()
}

// newCollector prepares a collection up to the durable horizon.
func newCollector(ctx context.Context, s *Store, branch uint32, opt CollectOptions) (*collector, error) {
	// Persist the horizon and the coverage, and move all versions below them out of the memtables.
	b := s.branch(branch)
	cover := b.cover.Load()
	if err := s.flush(true); err != nil {
		return nil, err
	}
	// Use the durable horizon, since SetHorizon may have advanced it after the flush.
	p, ok := s.Durable(branch)
	if _, here := s.Progress(branch); !ok || !here {
		return nil, fmt.Errorf("garbage collection of lineage %d: %w", branch, ErrNoBranch)
	}
	return &collector{s: s, ctx: ctx, b: b, horizon: p.Horizon, pins: p.Pins, durable: cover, opt: opt, write: true}, nil
}

// CollectDry estimates the garbage for the given horizon and pins. It deletes nothing and is not rate-limited.
func (s *Store) CollectDry(ctx context.Context, branch uint32, horizon pg.LSN, pins []pg.LSN) (Collected, error) {
	if err := s.flush(true); err != nil {
		return Collected{}, err
	}
	if _, ok := s.Progress(branch); !ok {
		return Collected{}, fmt.Errorf("garbage collection of lineage %d: %w", branch, ErrNoBranch)
	}
	c := &collector{s: s, ctx: ctx, b: s.branch(branch), horizon: horizon, pins: pins}
	return c.run()
}

type collector struct {
	s       *Store
	ctx     context.Context
	b       *branchState
	horizon pg.LSN
	pins    []pg.LSN
	durable *cover // a coverage that is known to be durable
	opt     CollectOptions
	write   bool
	total   Collected
	pruner  *pruner
	limiter *rate.Limiter // of the bytes scanned

	served     *Served // nil until the pass finds a fork that it might forget
	forgetting forgetting
	emptied    map[pg.RelFork]bool // dropped forks of which the current key range has pages to delete

	// Keys are visited in ascending order, so that a pass can be resumed.
	from    format.Prefix            // earlier keys are skipped
	reached func(next format.Prefix) // if set, is called after each key range

	// State of the current key range.
	r      *reader // walks versions in tables
	pages  *reader // reconstructs pages
	it     iterator
	view   view
	out    *sstable.Writer
	pairs  format.PairWriter
	any    bool
	piece  Collected
	forks  []pg.LSN // fork points of sharded children
	upTo   pg.LSN   // effective horizon of the current object
	cutoff pg.LSN   // of the current object; see prune.go
	above  bool     // upTo exceeded the lineage's horizon for some object
	fork   pg.RelFork
	have   Coverage // coverage for which extra was computed
	known  bool
	extra  []pg.LSN    // cached result of needed for fork
	sizes  []sizeEntry // size of fork at each LSN in extra
	low    uint64      // newer size entries already cut off the blocks from here on
	buf    pg.Page
	image  []byte
}

// start prepares for the first key range.
func (c *collector) start() {
	c.opt.Worth = cmp.Or(c.opt.Worth, 0.25)
	c.buf = make(pg.Page, pg.BlockSize)
	c.pruner = c.s.newPruner(c.b.num)

	limit := rate.Limit(cmp.Or(c.opt.BytesPerSecond, 32<<20))
	if limit < 0 || !c.write {
		limit = rate.Inf
	}
	// A key range is paid for after its scan and may have any size, so the bucket is unbounded and starts empty.
	c.limiter = rate.NewLimiter(limit, math.MaxInt)
	c.limiter.AllowN(time.Now(), math.MaxInt)
}

// pagesOf collects the pages of the complete shards, and of the complete individually owned chunks, that wanted
// accepts.
func (c *collector) pagesOf(wanted func(placement.Shard, Coverage) bool) error {
	c.start()
	chunks := c.ownedChunks()
	for i := range placement.Shard(c.s.opt.Shards) {
		if have := c.b.cover.Load().shard(i); have.Owned && have.Complete && wanted(i, have) {
			lo, hi := format.ShardRange(c.b.num, i)
			if err := c.ranges(lo, hi); err != nil {
				return fmt.Errorf("garbage collection of lineage %d, shard %d: %w", c.b.num, i, err)
			}
			continue
		}
		for _, k := range chunks[i] {
			if have := c.s.ChunkCoverage(c.b.num, k); !have.Owned || !have.Complete || !wanted(i, have) {
				continue
			}
			lo, hi := c.s.chunkRange(c.b.num, k)
			if err := c.ranges(lo, hi); err != nil {
				return fmt.Errorf("garbage collection of lineage %d, chunk %s: %w", c.b.num, k, err)
			}
		}
	}
	return nil
}

// ownedChunks returns the individually owned chunks of each shard, in key order.
func (c *collector) ownedChunks() map[placement.Shard][]placement.Chunk {
	chunks := c.s.OwnedChunks(c.b.num)
	slices.SortFunc(chunks, func(a, b placement.Chunk) int {
		first, _ := c.s.chunkRange(c.b.num, a)
		second, _ := c.s.chunkRange(c.b.num, b)
		return first.Compare(&second)
	})
	byShard := map[placement.Shard][]placement.Chunk{}
	for _, k := range chunks {
		shard := placement.ShardOf(k, c.s.opt.Shards)
		byShard[shard] = append(byShard[shard], k)
	}
	return byShard
}

func (c *collector) run() (Collected, error) {
	if c.horizon == 0 {
		return c.total, nil
	}
	// Skip shards whose coverage starts above the horizon: it frees nothing there.
	if err := c.pagesOf(func(_ placement.Shard, have Coverage) bool { return have.From <= c.horizon }); err != nil {
		return c.total, err
	}
	for class := uint8(format.ClassSize); class < format.ClassCopy; class++ {
		lo, hi := branchRange(class, c.b.num)
		if err := c.ranges(lo, hi); err != nil {
			return c.total, fmt.Errorf("garbage collection of lineage %d: %w", c.b.num, err)
		}
	}
	return c.total, nil
}

// ranges collects the keys [lo, hi), one range at a time.
func (c *collector) ranges(lo, hi format.Prefix) error {
	if lo.Compare(&c.from) < 0 {
		lo = c.from
	}
	for lo.Compare(&hi) < 0 {
		next, err := c.plan(lo, hi)
		if err != nil {
			return err
		}
		found := c.piece
		c.total.Bytes += found.Bytes
		c.total.Versions += found.Versions
		gain := found.GoneBytes + droppedWeight*uint64(len(c.emptied))
		worth := gain > 0 && float64(gain) >= c.opt.Worth*float64(found.Bytes)
		if worth && c.write {
			if err := c.beginForgetting(); err != nil {
				return err
			}
			if err := c.s.compacting.Await(c.ctx, lo[:], next[:]); err != nil {
				return err
			}
			if err := c.rewrite(lo, next); err != nil {
				return err
			}
			c.total.Rewritten++
		}
		if worth || !c.write {
			c.total.GoneBytes += found.GoneBytes
			c.total.GoneVersions += found.GoneVersions
		}
		if c.reached != nil {
			c.reached(next)
		}
		if c.opt.Note != nil {
			c.opt.Note(c.total)
		}
		if err := c.pause(found.Bytes); err != nil {
			return err
		}
		lo = next
	}
	return nil
}

// plan is like measure, but also decides which dropped forks of the range are forgotten.
func (c *collector) plan(lo, hi format.Prefix) (next format.Prefix, err error) {
	c.forgetting = forgetting{}
	next, err = c.measure(lo, hi)
	if err != nil {
		return next, err
	}
	approved, err := c.approve(c.forgetting.candidates)
	if err != nil {
		return next, err
	}
	c.forgetting = forgetting{approved: approved}
	if len(approved) == 0 {
		return next, nil
	}
	return c.measure(lo, next)
}

// pause enforces the rate limit after a scan of so many bytes. Unlike Limiter.WaitN, it also ends when the store closes.
func (c *collector) pause(bytes uint64) error {
	delay := c.limiter.ReserveN(time.Now(), int(bytes)).Delay()
	if delay == 0 {
		return c.ctx.Err()
	}
	select {
	case <-time.After(delay):
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	case <-c.s.quit:
		return ErrClosed
	}
}

// acquire opens iterators on the current tables. The caller must call release.
func (c *collector) acquire() error {
	s := c.s
	s.iters.mu.Lock()
	if s.iters.closed {
		s.iters.mu.Unlock()
		return ErrClosed
	}
	s.readers.Add(1)
	s.iters.mu.Unlock()
	lines := s.ancestry()
	c.view = view{ctx: c.ctx, cover: c.b.cover.Load(), up: s.ancestors(lines, c.b.num)}
	s.iters.mu.Lock()
	st := s.ref()
	s.iters.mu.Unlock()
	var its [3]iterator
	for i := range its {
		it, err := s.iterator(0)
		if err != nil {
			for _, it := range its[:i] {
				it.Close()
			}
			s.unref(st)
			s.readers.Done()
			return err
		}
		its[i] = it
	}
	c.it = its[0]
	c.r = &reader{s: s, st: &readState{}, it: its[1]} // no memtables and no ancestors
	c.pages = &reader{s: s, st: st, it: its[2], ancestry: lines}
	c.piece, c.known, c.above = Collected{}, false, false
	c.forgetting.local = nil
	c.emptied = map[pg.RelFork]bool{}
	c.forks = lines.children(c.b.num)
	// A concurrent collection may have deleted the sizes below a newer horizon. Loading the horizon after opening the
	// iterators guarantees that they contain its sizes.
	if p, ok := s.Durable(c.b.num); ok && c.write {
		c.horizon, c.pins = p.Horizon, p.Pins
	}
	return nil
}

func (c *collector) release() {
	c.it.Close()
	c.r.it.Close()
	c.pages.it.Close()
	c.s.unref(c.pages.st)
	c.s.readers.Done()
}

// measure estimates the garbage in the range that starts at lo, stores it in c.piece, and returns the range's end.
func (c *collector) measure(lo, hi format.Prefix) (next format.Prefix, err error) {
	if err := c.acquire(); err != nil {
		return hi, err
	}
	defer c.release()
	if err := c.each(lo, hi, c.measureObject); err != nil && !errors.Is(err, errPieceEnds) {
		return hi, err
	} else if err == nil {
		return hi, nil
	}
	p, _, _ := format.SplitKey(c.it.Key())
	return p.Next(), nil
}

var errPieceEnds = errors.New("the range ends")

func (c *collector) each(lo, hi format.Prefix, fn func(p *format.Prefix) error) error {
	for ok := c.it.SeekGE(lo[:]); ok; ok = c.it.NextPrefix() {
		p, _, known := format.SplitKey(c.it.Key())
		if !known {
			return c.r.corrupt(&lo, 0, format.ErrShape)
		}
		if p.Compare(&hi) >= 0 {
			return nil
		}
		if err := c.ctx.Err(); err != nil {
			return err
		}
		if err := fn(&p); err != nil {
			return err
		}
	}
	if err := c.it.Error(); err != nil {
		return c.r.corrupt(&lo, 0, err)
	}
	return nil
}

// rewrite replaces the range [lo, hi) with a table of its surviving versions.
func (c *collector) rewrite(lo, hi format.Prefix) (err error) {
	s := c.s
	if err := s.ballast.Room(2 * pieceBytes); err != nil {
		return fmt.Errorf("%w: %w", ErrFull, err)
	}
	path := s.fs.PathJoin(s.opt.Dir, ingestDir, "collect.sst")
	// The coverage determines what is deleted, so it must be durable and must not change.
	s.covering.Lock()
	defer s.covering.Unlock()
	if cover := c.b.cover.Load(); cover != c.durable {
		if err := s.flush(true); err != nil {
			return err
		}
		c.durable = cover
	}
	// Block ingestion: the excise would delete a table that arrived after the scan.
	s.tables.Lock()
	defer s.tables.Unlock()
	if err := c.acquire(); err != nil {
		return err
	}
	defer c.release()
	f, err := s.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.discard(path)) }()
	c.out, c.any = newTable(s, &tableFile{f: f}), false
	c.pairs = format.PairWriter{Set: c.out.Set}
	err = c.each(lo, hi, c.keep)
	if err == nil {
		err = c.pairs.Finish()
	}
	if cerr := c.out.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return err
	}
	var paths []string
	if c.any {
		paths = append(paths, path)
	}
	if c.above { // invalidate running imports, whose versions may be among those deleted
		c.b.shrink(placement.Shard(lo.Shard()))
	}
	if err := s.replace(lo, hi, paths...); err != nil {
		return fmt.Errorf("could not install a garbage-collected range: %w", err)
	}
	return nil
}

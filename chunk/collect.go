package chunk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Collection: of the versions at or below the horizon only those stay that reads at the horizon, at pins, at forks and just before database copies need:
// of a page one image for each of these, at the LSN of its own version. The horizon is durable before anything goes, and a read looks at it once more when it
// has its reader, so that it finds all it needs or is refused.
//
// Pages whose coverage begins above the horizon (see Trim) are collected up to there instead, by the same rules.
//
// What is collected is a range of keys at a time: its objects are written anew into a table that takes the whole range's place in one step. Ranges with
// little to collect are left alone. An entry of a fork's size that cut pages off goes where a newer one cut them off as well, as all reads see it that see the
// older one; else it stays, since layers may bring such pages again. So of a fork that was dropped one entry is left.

// CollectOptions bound what collection costs. The zero value of a field is the default that its comment names.
type CollectOptions struct {
	BytesPerSecond int64           // read at most; 32 MiB
	Worth          float64         // the part of a range's bytes that must go for it to be written anew; 0.25
	Note           func(Collected) // is told how far it is, from time to time; none
}

// Collected is what collection looked at and took away.
type Collected struct {
	Bytes, Versions uint64 // looked at
	GoneBytes       uint64 // about so many of these went, or would go
	GoneVersions    uint64
	Rewritten       int // ranges
}

const (
	pieceBytes    = 8 << 20 // of values in a range
	pieceVersions = 200_000
)

// SetHorizon makes an LSN the first that is answered, and pins the only ones below that are. Neither may lie below what was collected before.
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

// Collect takes away what lies below the horizon and nothing needs. Writers and readers go on meanwhile.
func (s *Store) Collect(ctx context.Context, branch uint32, opt CollectOptions) (Collected, error) {
	c, err := newCollector(ctx, s, branch, opt)
	if err != nil {
		return Collected{}, err
	}
	return c.run()
}

// newCollector prepares a collection up to the durable horizon.
func newCollector(ctx context.Context, s *Store, branch uint32, opt CollectOptions) (*collector, error) {
	// The horizon and the coverage must be durable, and nothing at or below them in memory.
	b := s.branch(branch)
	cover := b.cover.Load()
	if err := s.flush(true); err != nil {
		return nil, err
	}
	// Another one may have moved it since.
	p, ok := s.Durable(branch)
	if _, here := s.Progress(branch); !ok || !here {
		return nil, fmt.Errorf("garbage collection of lineage %d: %w", branch, ErrNoBranch)
	}
	return &collector{s: s, ctx: ctx, b: b, horizon: p.Horizon, pins: p.Pins, durable: cover, opt: opt, write: true}, nil
}

// CollectDry tells what Collect would take away at a horizon with pins.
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
	began   time.Time

	// Of the range at hand.
	r     *reader // walks versions in tables
	pages *reader // makes pages
	it    iterator
	view  view
	out   *sstable.Writer
	pairs format.PairWriter
	any   bool
	piece Collected
	forks []pg.LSN // where other branches forked off
	upTo  pg.LSN   // the horizon of the object at hand
	above bool     // that of some object lay above the branch's
	fork  pg.RelFork
	have  Coverage // of the chunk of fork that extra is for
	known bool
	extra []pg.LSN    // needs of fork, upTo first
	sizes []sizeEntry // of fork at these
	low   uint64      // of a fork's size: the blocks from here on are cut off already, as reads see it
	buf   pg.Page
	image []byte
}

// pagesOf collects the complete shards, and the complete chunks that are owned without their shards, that are wanted.
func (c *collector) pagesOf(wanted func(placement.Shard, Coverage) bool) error {
	c.opt.BytesPerSecond = cmp.Or(c.opt.BytesPerSecond, 32<<20)
	c.opt.Worth = cmp.Or(c.opt.Worth, 0.25)
	c.began, c.buf = time.Now(), make(pg.Page, pg.BlockSize)
	for i := range placement.Shard(c.s.opt.Shards) {
		if have := c.b.cover.Load().shard(i); !have.Owned || !have.Complete || !wanted(i, have) {
			continue
		}
		lo, hi := format.ShardRange(c.b.num, i)
		if err := c.ranges(lo, hi); err != nil {
			return fmt.Errorf("garbage collection of lineage %d, shard %d: %w", c.b.num, i, err)
		}
	}
	for _, k := range c.s.OwnedChunks(c.b.num) {
		if have := c.s.ChunkCoverage(c.b.num, k); !have.Owned || !have.Complete || !wanted(placement.ShardOf(k, c.s.opt.Shards), have) {
			continue
		}
		lo, hi := c.s.chunkRange(c.b.num, k)
		if err := c.ranges(lo, hi); err != nil {
			return fmt.Errorf("garbage collection of lineage %d, chunk %s: %w", c.b.num, k, err)
		}
	}
	return nil
}

func (c *collector) run() (Collected, error) {
	if c.horizon == 0 {
		return c.total, nil
	}
	// The horizon frees nothing of shards that begin above it.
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

// ranges goes through the keys from lo to hi, a range at a time.
func (c *collector) ranges(lo, hi format.Prefix) error {
	for lo.Compare(&hi) < 0 {
		next, err := c.measure(lo, hi)
		if err != nil {
			return err
		}
		found := c.piece
		c.total.Bytes += found.Bytes
		c.total.Versions += found.Versions
		worth := found.GoneBytes > 0 && float64(found.GoneBytes) >= c.opt.Worth*float64(found.Bytes)
		if worth && c.write {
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
		if c.opt.Note != nil {
			c.opt.Note(c.total)
		}
		if err := c.pause(); err != nil {
			return err
		}
		lo = next
	}
	return nil
}

// pause keeps to the rate.
func (c *collector) pause() error {
	due := time.Duration(float64(c.total.Bytes) / float64(c.opt.BytesPerSecond) * float64(time.Second))
	ahead := due - time.Since(c.began)
	if ahead <= 0 || !c.write {
		return c.ctx.Err()
	}
	t := time.NewTimer(ahead)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	case <-c.s.quit:
		return ErrClosed
	}
}

// take makes the iterators for a range, newer than all tables.
func (c *collector) take() error {
	s := c.s
	s.iters.mu.Lock()
	if s.iters.closed {
		s.iters.mu.Unlock()
		return ErrClosed
	}
	s.readers.Add(1)
	s.iters.mu.Unlock()
	lines := s.lines()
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
	c.r = &reader{s: s, st: &readState{}, it: its[1]} // without memtables, and without the branch's parents
	c.pages = &reader{s: s, st: st, it: its[2], lines: lines}
	c.piece, c.known, c.above = Collected{}, false, false
	c.forks = lines.children(c.b.num)
	// Another collection may have removed the sizes below a newer horizon. Asked after the iterators were made, the
	// horizon is one whose sizes they have.
	if p, ok := s.Durable(c.b.num); ok && c.write {
		c.horizon, c.pins = p.Horizon, p.Pins
	}
	return nil
}

func (c *collector) leave() {
	c.it.Close()
	c.r.it.Close()
	c.pages.it.Close()
	c.s.unref(c.pages.st)
	c.s.readers.Done()
}

// measure finds out what can go of the objects from lo on, and where a range that is worth a look ends.
func (c *collector) measure(lo, hi format.Prefix) (next format.Prefix, err error) {
	if err := c.take(); err != nil {
		return hi, err
	}
	defer c.leave()
	if err := c.each(lo, hi, c.look); err != nil && !errors.Is(err, errPieceEnds) {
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

// needed are the LSNs at which an object must be readable below its horizon and at it, newest first; none if all of it
// stays. It sets upTo to that horizon.
func (c *collector) needed(p *format.Prefix) ([]pg.LSN, error) {
	c.upTo = c.horizon
	have := everything.rest
	switch p.Class() {
	case format.ClassSize, format.ClassDamage:
	case format.ClassPage:
		if have, _ = c.s.coverageOf(c.view.cover, p.PageKey()); !have.Complete {
			return nil, nil
		}
		if have.From > c.horizon {
			c.upTo, c.above = have.From, true
		}
	case format.ClassXID, format.ClassRestore:
		return []pg.LSN{0}, nil
	default:
		return c.sorted(have, nil), nil
	}
	key := p.PageKey()
	fork, _ := forkOf(key)
	if p.Class() == format.ClassSize {
		fork = key.RelFork
	}
	if c.known && fork == c.fork && have == c.have {
		return c.extra, nil
	}
	copies, err := c.pages.copies(c.b.num, fork.Spc, fork.DB)
	if err != nil {
		return nil, err
	}
	c.extra, c.sizes = c.sorted(have, copies), c.sizes[:0]
	if p.Class() == format.ClassPage {
		for _, at := range c.extra {
			e, err := c.pages.sizeAt(c.b.num, fork, at)
			if err != nil {
				return nil, err
			}
			c.sizes = append(c.sizes, e)
		}
	}
	c.fork, c.have, c.known = fork, have, p.Class() == format.ClassPage
	return c.extra, nil
}

// sorted lists what is needed at or below upTo. A pin is needed if both the horizon and the coverage admit reads there.
func (c *collector) sorted(have Coverage, copies []pg.LSN) []pg.LSN {
	out := slices.DeleteFunc(slices.AppendSeq(slices.Clone(c.pins), have.pins.all), func(at pg.LSN) bool {
		return !have.answers(at) || at < c.horizon && !slices.Contains(c.pins, at)
	})
	out = append(append(out, c.upTo), c.forks...)
	for _, at := range copies {
		out = append(out, at-1)
	}
	out = slices.DeleteFunc(out, func(at pg.LSN) bool { return at > c.upTo })
	slices.Sort(out)
	slices.Reverse(out)
	return slices.Compact(out)
}

// uncut is a collector's low where nothing is.
const uncut = 1 << 32

// stays tells which of an object's versions at or below the horizon stay as they are, pages apart. It is asked from the newest to the oldest, with the needs
// that no newer one answers.
func (c *collector) stays(p *format.Prefix, v version, needs []pg.LSN) bool {
	if p.Class() != format.ClassSize {
		return false
	}
	e, err := getSize(v.lsn, v.value)
	if err != nil {
		return true
	}
	if len(needs) > 0 && v.lsn <= needs[0] {
		c.low = uncut // a read there doesn't see the newer ones
	}
	left := uint64(e.left)
	if e.op == sizeCopy {
		left = 0
	}
	if !e.shrinks() || c.low <= left {
		return false
	}
	c.low = left
	return true
}

// look measures one object.
func (c *collector) look(p *format.Prefix) error {
	needs, err := c.needed(p)
	if err != nil {
		return err
	}
	all := needs == nil
	var gone, chain, base int64 // of bytes; chain: what an image would take the place of
	n := 0
	c.low = uncut
	for c.r.seek(p, ^pg.LSN(0)); ; {
		v, ok, err := c.r.next()
		if err != nil {
			return err
		}
		if !ok {
			break
		}
		c.piece.Versions++
		c.piece.Bytes += uint64(len(v.value))
		if all || v.lsn > c.upTo {
			continue
		}
		if c.stays(p, v, needs) {
			needs = dropped(needs, v.lsn)
			continue
		}
		first := false
		for len(needs) > 0 && v.lsn <= needs[0] {
			first = first || p.Class() != format.ClassPage || c.visible(p, needs[0], v.lsn)
			needs = needs[1:]
		}
		switch {
		case first && (p.Class() != format.ClassPage || VersionKind(v.value[0]) == KindImage):
		case first: // an image takes its place
			chain += int64(len(v.value)) - 4096
			base = 1
		default:
			n++
			gone += int64(len(v.value))
		}
	}
	if base != 0 {
		gone += chain
	}
	if gone > 0 && n > 0 {
		c.piece.GoneBytes += uint64(gone)
		c.piece.GoneVersions += uint64(n)
	}
	if c.piece.Bytes >= pieceBytes || c.piece.Versions >= pieceVersions {
		return errPieceEnds
	}
	return nil
}

// visible tells whether a page's version may show at an LSN, as far as its fork's size says.
func (c *collector) visible(p *format.Prefix, at, lsn pg.LSN) bool {
	i := slices.Index(c.extra, at)
	if i < 0 || i >= len(c.sizes) {
		return true
	}
	_, block := forkOf(p.PageKey())
	e := &c.sizes[i]
	return e.exists && block < e.blocks && (!e.shrinks() || e.left > block || e.lsn < lsn)
}

// rewrite writes the objects of a range anew, without what can go.
func (c *collector) rewrite(lo, hi format.Prefix) (err error) {
	s := c.s
	if err := s.ballast.Room(2 * pieceBytes); err != nil {
		return fmt.Errorf("%w: %w", ErrFull, err)
	}
	path := s.fs.PathJoin(s.opt.Dir, ingestDir, "collect.sst")
	// The coverage decides what goes, so it must be durable and stay as it is.
	s.covering.Lock()
	defer s.covering.Unlock()
	if cover := c.b.cover.Load(); cover != c.durable {
		if err := s.flush(true); err != nil {
			return err
		}
		c.durable = cover
	}
	// No table may come in between: it would go with the range.
	s.tables.Lock()
	defer s.tables.Unlock()
	if err := c.take(); err != nil {
		return err
	}
	defer c.leave()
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
	if c.above { // an import that is under way may have brought some of what goes
		c.b.shrink(placement.Shard(lo.Shard()))
	}
	if err := s.replace(lo, hi, paths...); err != nil {
		return fmt.Errorf("could not install a garbage-collected range: %w", err)
	}
	return nil
}

func (c *collector) add(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
	c.any = true
	return c.pairs.Add(p, lsn, sealed)
}

// keep writes what stays of one object.
func (c *collector) keep(p *format.Prefix) error {
	needs, err := c.needed(p)
	if err != nil {
		return err
	}
	all := needs == nil
	last := ^pg.LSN(0)
	verbatim := false // down to the next version that needs none under it
	c.low = uncut
	for c.r.seek(p, last); ; {
		v, ok, err := c.r.next()
		if err != nil || !ok {
			return err
		}
		if all || v.lsn > c.upTo || c.stays(p, v, needs) {
			for len(needs) > 0 && v.lsn <= needs[0] {
				needs = needs[1:]
			}
			if err := c.add(p, v.lsn, v.value); err != nil {
				return err
			}
			continue
		}
		show := false
		for len(needs) > 0 && v.lsn <= needs[0] {
			if p.Class() != format.ClassPage {
				show = true
			} else if !verbatim {
				made, err := c.make(p, needs[0], v)
				switch {
				case err != nil:
					return err
				case made == madeAsIs:
					verbatim = true
				case made == madeImage:
					if err := c.add(p, v.lsn, c.image); err != nil {
						return err
					}
					needs = dropped(needs, v.lsn)
					continue
				}
			}
			needs = needs[1:]
		}
		if show || verbatim {
			if err := c.add(p, v.lsn, v.value); err != nil {
				return err
			}
			verbatim = verbatim && !ends(v.value[0])
		}
		if len(needs) == 0 && !verbatim && p.Class() != format.ClassSize {
			return nil
		}
	}
}

// dropped leaves out the needs that a version at lsn answers.
func dropped(needs []pg.LSN, lsn pg.LSN) []pg.LSN {
	for len(needs) > 0 && needs[0] >= lsn {
		needs = needs[1:]
	}
	return needs
}

const (
	madeNothing = iota // the page is not there, or nothing of its own shows
	madeImage
	madeAsIs // it can't be made: its versions stay as they are
)

// make finds out what a page is at an LSN, where v is its newest version, and makes the image that stands for it.
func (c *collector) make(p *format.Prefix, at pg.LSN, v version) (int, error) {
	if VersionKind(v.value[0]) == KindMissing {
		return madeAsIs, nil // it tells where the page comes into being by other means
	}
	if !c.visible(p, at, v.lsn) {
		return madeNothing, nil
	}
	key := p.PageKey()
	origin := originOf(v.value)
	err := c.pages.page(c.view, c.b, key, at, c.buf)
	var damage *DamagedError
	switch {
	case errors.Is(err, ErrNotFound):
		return madeNothing, nil
	case errors.As(err, &damage), errors.Is(err, ErrNotHere):
		return madeAsIs, nil
	case err != nil:
		return 0, err
	}
	if c.pages.version != v.lsn {
		return madeNothing, nil // something has cut it off
	}
	c.image = appendSealedImage(c.image[:0], p, v.lsn, origin, c.buf, c.s.upgraded.Load())
	return madeImage, nil
}

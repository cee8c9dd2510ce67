package chunk

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file implements eviction, which deletes all page versions up to an LSN that is available elsewhere. Newer
// versions stay and ingest continues, so backups can go on with the next delta layer, and reads fetch only older
// versions. Reads that already have their iterator are unaffected.
//
// The coverage is reduced under Store.covering and Store.mu, and is durable before anything is deleted. Each key range
// is then replaced under Store.tables. Meanwhile Store.dropping keeps imports and drops out of the shards.

// Eviction selects the versions of a chunk to evict.
type Eviction struct {
	Chunk placement.Chunk
	UpTo  pg.LSN // inclusive
}

// Evict deletes versions of chunks and leaves their coverage incomplete. The caller must ensure that the LayerSource
// serves the deleted versions. Reclaim may be needed to free all of the space.
//
// It fails with ErrNotHere if a chunk is not owned or its coverage starts after UpTo, with ErrNotYet if UpTo is beyond
// the durable Progress.Resume, with ErrBusy during another drop or eviction in the shard, and with an *EdgeError if
// adjacent data is corrupt.
func (s *Store) Evict(ctx context.Context, branch uint32, list ...Eviction) error {
	var ranges []evictRange
	for _, x := range list {
		lo, hi := s.chunkRange(branch, x.Chunk)
		ranges = append(ranges, evictRange{lo, hi, []pg.LSN{x.UpTo}})
	}
	err := s.evict(ctx, branch, ranges, func(n *cover, changed map[format.CoverKey]bool) error {
		for _, x := range list {
			have := n.chunk(x.Chunk, placement.ShardOf(x.Chunk, s.opt.Shards))
			if err := have.checkEviction(x.UpTo); err != nil {
				return fmt.Errorf("chunk %s up to %s: %w", x.Chunk, x.UpTo, err)
			}
			if have.Complete || have.From < x.UpTo {
				n.chunks[x.Chunk] = Coverage{Owned: true, From: x.UpTo}
				changed[format.CoverKey{One: true, Chunk: x.Chunk}] = true
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("evict chunks of lineage %d: %w", branch, err)
	}
	return nil
}

// EvictShards is like Evict for consecutive shards: shard first+i is evicted up to upTo[i]. Shards that are not owned
// are deleted entirely. On success, the shards are no longer marked corrupt.
func (s *Store) EvictShards(ctx context.Context, branch uint32, first placement.Shard, upTo []pg.LSN) error {
	last := first + placement.Shard(len(upTo)) - 1
	fail := func(err error) error {
		return fmt.Errorf("evict shards %d to %d of lineage %d: %w", first, last, branch, err)
	}
	if len(upTo) == 0 {
		return nil
	}
	if err := s.checkShards([]placement.Shard{last}); err != nil {
		return fail(err)
	}
	lo, _ := format.ShardRange(branch, first)
	_, hi := format.ShardRange(branch, last)
	upTo = slices.Clone(upTo)
	err := s.evict(ctx, branch, []evictRange{{lo, hi, upTo}}, func(n *cover, changed map[format.CoverKey]bool) error {
		for i, at := range upTo {
			shard := first + placement.Shard(i)
			if k, any := n.ownsOther(shard, s.opt.Shards); any && !n.shard(shard).Owned {
				return fmt.Errorf("this node owns chunk %s without its shard", k)
			}
			if !n.shard(shard).Owned {
				upTo[i] = ^pg.LSN(0)
				continue
			}
			if err := n.shard(shard).checkEviction(at); err != nil {
				return err
			}
			for k, have := range n.chunks {
				if placement.ShardOf(k, s.opt.Shards) != shard {
					continue
				}
				if err := have.checkEviction(at); err != nil {
					return err
				}
			}
			n.forget(shard, s.opt.Shards, changed)
			n.shards[shard] = Coverage{Owned: true, From: at}
			changed[format.CoverKey{Shard: shard}] = true
		}
		return nil
	})
	if err != nil {
		return fail(err)
	}
	for i := range upTo {
		if _, corrupt := s.corruptShards.LoadAndDelete(shardOf{branch, first + placement.Shard(i)}); corrupt {
			s.unprobed.Store(false)
			s.compactions.Resume()
		}
	}
	return nil
}

// checkEviction returns an error unless the coverage includes all versions after upTo.
func (c Coverage) checkEviction(upTo pg.LSN) error {
	switch {
	case !c.Owned:
		return ErrNotHere
	case c.From > upTo:
		return fmt.Errorf("%w: local versions start at %s", ErrNotHere, c.From)
	}
	return nil
}

// evictRange is a range of page keys. upTo has the eviction LSN of each shard, starting with that of lo.
type evictRange struct {
	lo, hi format.Prefix
	upTo   []pg.LSN
}

func (r *evictRange) shards(branch uint32) (ids []shardOf) {
	for i := range r.upTo {
		ids = append(ids, shardOf{branch, placement.Shard(r.lo.Shard()) + placement.Shard(i)})
	}
	return ids
}

// evict applies change to the coverage and then deletes the versions. change may modify the ranges' upTo.
func (s *Store) evict(ctx context.Context, branch uint32, ranges []evictRange, change func(n *cover, changed map[format.CoverKey]bool) error) error {
	b := s.branch(branch)
	// These shards reject Import and Own until the eviction ends, since it would delete the new versions.
	var ids []shardOf
	for i := range ranges {
		r := &ranges[i]
		if err := s.checkEdges(r.lo, r.hi); err != nil {
			return err
		}
		ids = append(ids, r.shards(branch)...)
	}
	begin := func() error {
		s.covering.Lock()
		defer s.covering.Unlock()
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.closing {
			return ErrClosed
		}
		if b.current() == nil || b.dropped {
			return ErrNoBranch
		}
		for _, id := range ids {
			if s.dropping[id] {
				return ErrBusy
			}
		}
		n, changed := b.cover.Load().clone(s.opt.Shards), map[format.CoverKey]bool{}
		if err := change(n, changed); err != nil {
			return err
		}
		for _, r := range ranges {
			for _, at := range r.upTo {
				if at != ^pg.LSN(0) && (b.durable == nil || at > b.durable.Resume) {
					return fmt.Errorf("%w: WAL before %s would be replayed after a crash", ErrNotYet, at)
				}
			}
		}
		for _, r := range ranges {
			for _, at := range r.upTo {
				b.reached(at)
			}
		}
		for _, id := range ids {
			s.dropping[id] = true
			b.shrink(id.shard)
		}
		if len(changed) > 0 {
			maps.Copy(b.coverDirty, changed)
			b.cover.Store(n)
			b.dirty = true
		}
		return nil
	}
	if err := begin(); err != nil {
		return err
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, id := range ids {
			delete(s.dropping, id)
		}
	}()
	// Persist the reduced coverage and flush the memtables before deleting versions.
	if err := s.flush(true); err != nil {
		return err
	}
	for _, r := range ranges {
		e := &evictor{s: s, ctx: ctx, least: slices.Min(r.upTo), upTo: func(p *format.Prefix) pg.LSN { return r.upTo[p.Shard()-r.lo.Shard()] }}
		for from := r.lo; from.Compare(&r.hi) < 0; {
			next, err := e.piece(from, r.hi)
			if err != nil {
				return err
			}
			from = next
		}
	}
	return nil
}

// shrink records that versions of a shard are being removed, which fails running imports. Store.covering must be held.
func (b *branchState) shrink(shard placement.Shard) {
	b.shrunk[shard]++
}

// evictor replaces a key range with its surviving versions.
type evictor struct {
	s     *Store
	ctx   context.Context
	upTo  func(p *format.Prefix) pg.LSN // versions at or below it are deleted
	least pg.LSN                        // minimum of upTo
	bytes int64
	path  string
	out   *sstable.Writer
	pairs format.PairWriter
}

// piece replaces the range [lo, next) with at most one table, where next <= hi.
func (e *evictor) piece(lo, hi format.Prefix) (next format.Prefix, err error) {
	s := e.s
	e.path, e.bytes, e.out = s.fs.PathJoin(s.opt.Dir, ingestDir, "evict.sst"), 0, nil
	// Block ingestion: the excise would delete a table that arrived after the scan.
	s.tables.Lock()
	defer s.tables.Unlock()
	defer func() { err = errors.Join(err, s.discard(e.path)) }()
	next, err = e.write(lo, hi)
	if e.out != nil {
		if err == nil {
			err = e.pairs.Finish()
		}
		if cerr := e.out.Close(); err == nil {
			err = cerr
		}
	}
	if err != nil {
		return hi, err
	}
	var paths []string
	if e.out != nil {
		paths = append(paths, e.path)
	}
	if err := s.replace(lo, next, paths...); err != nil {
		return hi, fmt.Errorf("could not remove the evicted versions: %w", err)
	}
	return next, nil
}

// write copies surviving versions until the table is full, and returns the prefix at which it stopped.
func (e *evictor) write(lo, hi format.Prefix) (next format.Prefix, err error) {
	s := e.s
	it, r, done, err := s.tableIterators(e.least)
	if err != nil {
		return hi, err
	}
	defer done()
	it.SetBounds(lo[:], hi[:]) // a corrupt block of another shard must not be read
	for ok := it.First(); ok; ok = it.NextPrefix() {
		p, _, known := format.SplitKey(it.Key())
		if !known {
			return hi, r.corrupt(&lo, 0, format.ErrShape)
		}
		if e.bytes >= pieceBytes {
			return p, nil
		}
		if err := e.ctx.Err(); err != nil {
			return hi, err
		}
		if err := e.object(r, &p); err != nil {
			return hi, err
		}
	}
	if err := it.Error(); err != nil {
		return hi, r.corrupt(&lo, 0, err)
	}
	return hi, nil
}

func (e *evictor) object(r *reader, p *format.Prefix) error {
	upTo := e.upTo(p)
	for r.seek(p, ^pg.LSN(0)); ; {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= upTo {
			return err
		}
		if e.out == nil {
			if err := e.s.ballast.Room(2 * pieceBytes); err != nil {
				return fmt.Errorf("%w: %w", ErrFull, err)
			}
			f, err := e.s.fs.Create(e.path, vfs.WriteCategoryUnspecified)
			if err != nil {
				return err
			}
			e.out = newTable(e.s, &tableFile{f: f})
			e.pairs = format.PairWriter{Set: e.out.Set}
		}
		e.bytes += int64(len(v.value))
		if err := e.pairs.Add(p, v.lsn, v.value); err != nil {
			return err
		}
	}
}

// tableIterators returns an iterator for finding objects and a reader for their versions. Both ignore memtables and
// ancestors, and may skip versions at or below newer. The caller must call done.
func (s *Store) tableIterators(newer pg.LSN) (it iterator, r *reader, done func(), err error) {
	s.iters.mu.Lock()
	if s.iters.closed {
		s.iters.mu.Unlock()
		return nil, nil, nil, ErrClosed
	}
	s.readers.Add(1)
	s.iters.mu.Unlock()
	r = &reader{s: s, st: &readState{}}
	if r.it, err = s.iterator(newer); err != nil {
		s.readers.Done()
		return nil, nil, nil, err
	}
	if it, err = s.iterator(newer); err != nil {
		r.it.Close()
		s.readers.Done()
		return nil, nil, nil, err
	}
	return it, r, func() {
		it.Close()
		r.it.Close()
		s.readers.Done()
	}, nil
}

// checkEdgesLocked verifies that the keys on both sides of a range are readable. During an excise, Pebble would mistake
// a read error there for the end of the table and lose the keys beyond it. s.tables must be held.
func (s *Store) checkEdgesLocked(lo, hi format.Prefix) error {
	it, r, done, err := s.tableIterators(0)
	if err != nil {
		return err
	}
	defer done()
	it.SeekLT(lo[:])
	if err := it.Error(); err != nil {
		return &EdgeError{Err: r.corrupt(&lo, 0, err)}
	}
	it.SeekGE(hi[:])
	if err := it.Error(); err != nil {
		return &EdgeError{After: true, Err: r.corrupt(&hi, 0, err)}
	}
	return nil
}

// checkEdges calls checkEdgesLocked with s.tables held.
func (s *Store) checkEdges(lo, hi format.Prefix) error {
	s.tables.Lock()
	defer s.tables.Unlock()
	return s.checkEdgesLocked(lo, hi)
}

// EdgeError reports that a key range cannot be deleted because the data just before it, or after it, is corrupt.
type EdgeError struct {
	After bool
	Err   error
}

// Error describes which side is corrupt.
func (e *EdgeError) Error() string {
	side := "before"
	if e.After {
		side = "after"
	}
	return fmt.Sprintf("the data immediately %s it is corrupt: %v", side, e.Err)
}

// Unwrap returns the underlying *CorruptError.
func (e *EdgeError) Unwrap() error { return e.Err }

// Since returns the highest Coverage.From of a shard and its chunks. whole reports whether the shard is owned and all
// of them are complete.
func (s *Store) Since(branch uint32, shard placement.Shard) (from pg.LSN, whole bool) {
	b, ok := s.branches.Load(branch)
	if !ok {
		return 0, false
	}
	c := b.(*branchState).cover.Load()
	have := c.shard(shard)
	for k, one := range c.chunks {
		if placement.ShardOf(k, s.opt.Shards) == shard {
			have.From = max(have.From, one.From)
			have.Complete = have.Complete && one.Complete
		}
	}
	return have.From, have.Owned && have.Complete
}

// Evicted returns the incomplete chunks of complete shards, in no particular order.
func (s *Store) Evicted(branch uint32) (list []placement.Chunk) {
	if b, ok := s.branches.Load(branch); ok {
		c := b.(*branchState).cover.Load()
		for k, have := range c.chunks {
			if have.Owned && !have.Complete && c.shard(placement.ShardOf(k, s.opt.Shards)).Complete {
				list = append(list, k)
			}
		}
	}
	return list
}

// ChunkUsage is the disk usage of all versions of a chunk.
type ChunkUsage struct {
	Chunk placement.Chunk
	Shard placement.Shard
	Bytes uint64 // estimated, after compression
}

// Usage calls fn for each chunk that has versions on disk, in key order, which groups them by shard. Memtables are not
// counted. It must not be called during or after Close.
func (s *Store) Usage(ctx context.Context, branch uint32, fn func(u ChunkUsage) error) error {
	it, err := s.iterator(0)
	if err != nil {
		return err
	}
	defer it.Close()
	lo, hi := branchRange(format.ClassPage, branch)
	for ok := it.SeekGE(lo[:]); ok; {
		p, _, known := format.SplitKey(it.Key())
		if !known {
			return fmt.Errorf("usage of lineage %d: %w: key %x", branch, format.ErrShape, it.Key())
		}
		if p.Compare(&hi) >= 0 {
			break
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		u := ChunkUsage{Chunk: placement.ChunkOf(p.PageKey(), s.opt.SegmentBlocks), Shard: placement.Shard(p.Shard())}
		from, to := s.chunkRange(branch, u.Chunk)
		if u.Bytes, err = database(s).EstimateDiskUsage(from[:], to[:]); err != nil {
			return err
		}
		if err := fn(u); err != nil {
			return err
		}
		ok = it.SeekGE(to[:])
	}
	return it.Error()
}

// BranchBytes estimates the disk usage of a lineage, excluding its ancestors. It must not be called during or after
// Close.
func (s *Store) BranchBytes(branch uint32) (sum uint64) {
	for class := uint8(format.ClassPage); class < format.ClassEnd; class++ {
		lo, hi := branchRange(class, branch)
		if n, err := database(s).EstimateDiskUsage(lo[:], hi[:]); err == nil {
			sum += n
		}
	}
	return sum
}

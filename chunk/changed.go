package chunk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"everpage/chunk/format"
	"everpage/chunk/internal/blocklist"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file lists the blocks that changed in a range of WAL. The list may have extra blocks, but omits none unless an
// error is returned. A search works on a view and holds no lock.

// ChangeSource finds changes in history that the store has evicted or not received yet.
type ChangeSource interface {
	// ChangedBlocks lists the blocks of a chunk for which the lineage itself has a version in (after, at], in any
	// order. The list is complete, or there is an error.
	ChangedBlocks(ctx context.Context, branch uint32, chunk placement.Chunk, after, at pg.LSN) ([]pg.BlockNumber, error)
}

// ChangeQuery selects the main-fork blocks that have a version in (After, At].
type ChangeQuery struct {
	Branch    uint32
	After, At pg.LSN
	Files     []pg.RelFileLocator        // empty for all files
	Wanted    func(placement.Chunk) bool // nil for all chunks
	Source    ChangeSource               // optional
	// WholeChunks reports all blocks of an owned chunk whose versions are neither local nor in Source. Without it, such
	// a chunk causes ErrNotHere.
	WholeChunks bool
}

// ChangedBlocks calls fn with runs of n changed blocks, in no particular order and possibly more than once. Besides the
// blocks with a version in the range, it lists those that got other contents without one: by a database copy, or by
// being truncated and added again. After an error the list is incomplete. All of the range must be retained, or the
// error wraps ErrBelowHorizon.
func (s *Store) ChangedBlocks(ctx context.Context, q ChangeQuery, fn func(file pg.RelFileLocator, first pg.BlockNumber, n uint32) error) error {
	b, _, err := s.open(q.Branch, q.At)
	if err != nil || q.After >= q.At {
		return err
	}
	x := changeSearch{ChangeQuery: q, ctx: ctx, s: s, fn: fn, blocks: map[placement.Chunk]uint32{}}
	if err := x.open(b); err != nil {
		return err
	}
	defer x.close()
	if err := s.checkRange(q.Branch, q.After, q.At); err != nil {
		return err
	}
	if err := x.findChunks(); err != nil {
		return err
	}
	for _, part := range x.parts {
		if err := x.search(part); err != nil {
			return err
		}
	}
	return nil
}

// checkRange fails unless all versions in (after, at] are retained. Pins do not count: they keep one LSN, not a range.
// Called after a reader was taken, it proves that the reader has them.
func (s *Store) checkRange(branch uint32, after, at pg.LSN) error {
	for p := s.branch(branch).current(); p != nil; p = s.branch(p.Parent).current() {
		if after < p.Consistent || at > p.Fork && max(after, p.Fork) < p.Horizon {
			return fmt.Errorf("lineage %d from %s: %w: the oldest readable LSN is %s", branch, after, ErrBelowHorizon, max(p.Consistent, p.Horizon))
		}
		if after >= p.Fork {
			return nil
		}
		at = min(at, p.Fork)
	}
	return fmt.Errorf("lineage %d, or the lineage that it forked from: %w", branch, ErrNoBranch)
}

// changeSearch is one call of Store.ChangedBlocks.
type changeSearch struct {
	ChangeQuery
	ctx context.Context
	s   *Store
	fn  func(pg.RelFileLocator, pg.BlockNumber, uint32) error

	r        *reader
	it       iterator // skips table blocks without a version in the current part
	parts    []branchPart
	chunks   []placement.Chunk          // to search
	blocks   map[placement.Chunk]uint32 // maximum size of each chunk during the range
	numbered map[pg.Oid]int             // how many of the files have each number
}

// branchPart is the part (after, at] of the range that one lineage or ancestor stores.
type branchPart struct {
	branch    uint32
	cover     *cover
	after, at pg.LSN
}

// open acquires a reader and an iterator that both contain all versions within the coverage.
func (x *changeSearch) open(b *branchState) (err error) {
	var v view
	for {
		if x.r, v, err = x.s.view(x.ctx, b); err != nil {
			return err
		}
		if x.it, err = x.s.iterator(0); err != nil {
			x.r.release()
			return err
		}
		if !v.changed(b) {
			break
		}
		x.close()
	}
	lines := append([]ancestor{{b: b, at: x.At, cover: v.cover}}, v.up...)
	for i, line := range lines {
		part := branchPart{line.b.num, line.cover, x.After, min(line.at, x.At)}
		if i+1 < len(lines) {
			part.after = max(part.after, lines[i+1].at)
		}
		if part.after < part.at {
			x.parts = append(x.parts, part)
		}
	}
	return nil
}

func (x *changeSearch) close() {
	x.it.Close()
	x.r.release()
}

// findChunks derives the chunks to search from the files' sizes, which every node has.
func (x *changeSearch) findChunks() error {
	files := x.Files
	if len(files) == 0 {
		lo, hi := branchRange(format.ClassSize, x.Branch)
		err := x.r.each(lo, hi, x.At, func(p *format.Prefix, _ version) error {
			if key := p.PageKey(); key.Spc != 0 && key.Fork == pg.MainFork {
				files = append(files, key.RelFileLocator)
			}
			return x.ctx.Err()
		})
		if err != nil {
			return err
		}
	}
	x.numbered = map[pg.Oid]int{}
	for _, file := range files {
		x.numbered[file.Rel]++
		if err := x.addFile(pg.RelFork{RelFileLocator: file, Fork: pg.MainFork}); err != nil {
			return err
		}
	}
	return nil
}

// addFile notes the chunks that a file had during the range, and reports the blocks that were replaced without a
// version.
func (x *changeSearch) addFile(fork pg.RelFork) error {
	last, err := x.r.sizeAt(x.Branch, fork, x.At)
	if err != nil {
		return err
	}
	most, kept := last.blocks, last.blocks
	var copied, cutOff uint32 // the replaced blocks are those below copied, and from kept to cutOff
	for e := last; e.lastShrink() > x.After; {
		shrink, err := x.r.sizeAt(x.Branch, fork, e.lastShrink())
		if err == nil {
			e, err = x.r.sizeAt(x.Branch, fork, e.lastShrink()-1)
		}
		if err = errors.Join(err, x.ctx.Err()); err != nil {
			return err
		}
		most = max(most, e.blocks)
		if shrink.op == sizeCopy {
			copied = max(copied, shrink.blocks)
		}
		if shrink.left < e.blocks {
			kept, cutOff = min(kept, shrink.left), max(cutOff, min(e.blocks, last.blocks))
		}
	}
	size := uint64(x.s.opt.SegmentBlocks)
	for first := uint64(0); first < uint64(most); first += size {
		k := placement.Chunk{RelFork: fork, Segment: uint32(first / size)}
		if x.Wanted != nil && !x.Wanted(k) {
			continue
		}
		lo, hi := uint32(first), uint32(min(first+size, uint64(most)))
		x.chunks, x.blocks[k] = append(x.chunks, k), hi-lo
		if err := errors.Join(x.report(k, lo, min(hi, copied)), x.report(k, max(lo, kept), min(hi, cutOff))); err != nil {
			return err
		}
	}
	return x.ctx.Err()
}

// report passes the blocks [lo, hi) to the callback.
func (x *changeSearch) report(k placement.Chunk, lo, hi pg.BlockNumber) error {
	if lo >= hi {
		return nil
	}
	return x.fn(k.RelFileLocator, lo, hi-lo)
}

// listReach is how far after its WAL a list may be: it is stored with the next record, which may follow a segment switch.
const listReach = 32 << 20

// listed returns a superset of the blocks that changed in a part of the range. It returns nil if the stored lists do
// not cover that part, or if the chunks are so small that a scan of them is cheaper.
func (x *changeSearch) listed(part branchPart) (*blocklist.Union, error) {
	sizes, total := map[pg.Oid]uint32{}, uint64(0)
	for k, n := range x.blocks {
		sizes[k.Rel], total = max(sizes[k.Rel], k.Segment*x.s.opt.SegmentBlocks+n), total+uint64(n)
	}
	if x.skipsLookups(part) {
		total *= 32 // the lists alone are far smaller than their WAL
	}
	if total*pg.BlockSize < uint64(part.at-part.after) {
		return nil, nil
	}
	u := blocklist.NewUnion(part.after, part.at, sizes)
	for at := part.at + listReach; at > part.after; at -= min(at, at%blocklist.ObjectBytes+1) {
		p := metaPrefix(part.branch, blocklist.MetaKind, blocklist.ID(at))
		for x.r.seek(&p, at); ; {
			v, ok, err := x.r.next()
			if err = errors.Join(err, x.ctx.Err()); err != nil {
				return nil, err
			} else if !ok {
				break
			}
			if more, err := u.Add(v.lsn, format.Body(v.value)); err != nil {
				return nil, x.r.corrupt(&p, v.lsn, err)
			} else if u.Complete() {
				return u, nil
			} else if !more {
				return nil, nil
			}
		}
	}
	return nil, nil
}

func (x *changeSearch) search(part branchPart) error {
	listed, err := x.listed(part)
	if err == nil && listed == nil && x.skipsLookups(part) && part.at-part.after >= 2*listReach {
		// The newest WAL has no list yet, which need not cost a scan of the whole range.
		older, newest := part, part
		older.at, newest.after = part.at-listReach, part.at-listReach
		if listed, err = x.listed(older); listed != nil {
			part, err = older, x.search(newest)
		}
	}
	if err != nil {
		return err
	}
	x.it.(*pebble.Iterator).SetOptions(&pebble.IterOptions{PointKeyFilters: format.ChangedIn(part.after, part.at)})
	for _, k := range x.chunks {
		shard := placement.ShardOf(k, x.s.opt.Shards)
		have := part.cover.chunk(k, shard)
		first := pg.PageKey{RelFork: k.RelFork, Block: k.Segment * x.s.opt.SegmentBlocks}
		notHere := &NotHereError{Branch: part.branch, Key: first, Shard: shard, At: part.after, Have: have}
		if !have.Owned {
			return notHere
		}
		if have.From > part.after {
			if err := x.searchSource(part, k, notHere); err != nil {
				return err
			}
		}
		switch {
		case have.From >= part.at:
		case listed != nil:
			err = x.searchListed(part, first, listed.Blocks(k.Rel, first.Block, first.Block+x.blocks[k]))
		default:
			lo, hi := x.s.chunkRange(part.branch, k)
			err = x.searchTables(part, lo, hi)
		}
		if err != nil {
			return err
		}
	}
	for _, mem := range x.r.st.mems {
		for p := range mem.PagesChanged(part.branch, part.after, part.at) {
			key := p.PageKey()
			if k := placement.ChunkOf(key, x.s.opt.SegmentBlocks); x.blocks[k] > 0 {
				if err := x.report(k, key.Block, key.Block+1); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// searchSource covers the part of the range that precedes a chunk's local versions.
func (x *changeSearch) searchSource(part branchPart, k placement.Chunk, notHere *NotHereError) (err error) {
	if x.Source != nil {
		var blocks []pg.BlockNumber
		if blocks, err = x.Source.ChangedBlocks(x.ctx, part.branch, k, part.after, min(part.at, notHere.Have.From)); err == nil {
			for _, block := range blocks {
				if err := x.report(k, block, block+1); err != nil {
					return err
				}
			}
			return nil
		}
	}
	if !x.WholeChunks || x.ctx.Err() != nil {
		return errors.Join(notHere, err)
	}
	return x.report(k, notHere.Key.Block, notHere.Key.Block+x.blocks[k])
}

// longRange is the amount of WAL from which a search for certain files trusts the lists.
const longRange = 16 << 20

// skipsLookups reports whether all listed blocks count as changed. Few candidates of a long range lie outside it, and a
// lookup costs nearly as much as the read that it could save.
func (x *changeSearch) skipsLookups(part branchPart) bool {
	return len(x.Files) > 0 && part.at-part.after >= longRange
}

// searchListed reports those of the candidate blocks that may have a version in the part.
func (x *changeSearch) searchListed(part branchPart, key pg.PageKey, blocks iter.Seq[pg.BlockNumber]) error {
	// The lists do not distinguish databases, and copies of a template share their file numbers.
	skip := x.skipsLookups(part) && x.numbered[key.Rel] == 1
	var lo, hi format.Prefix // of consecutive candidates, which are searched at once
	for key.Block = range blocks {
		if skip {
			if err := x.fn(key.RelFileLocator, key.Block, 1); err != nil {
				return err
			}
			continue
		}
		p := x.s.pagePrefix(part.branch, key)
		if p != hi {
			if err := x.searchTables(part, lo, hi); err != nil {
				return err
			}
			lo = p
		}
		hi = p.Next()
	}
	return x.searchTables(part, lo, hi)
}

// searchTables reports the pages in [lo, hi) that have a version in the part.
func (x *changeSearch) searchTables(part branchPart, lo, hi format.Prefix) error {
	if lo == hi {
		return nil
	}
	x.it.SetBounds(lo[:], hi[:])
	value := x.it.ValueAndErr
	for valid := x.it.First(); valid; {
		if err := x.ctx.Err(); err != nil {
			return err
		}
		p, newest, ok := format.SplitKey(x.it.Key())
		if !ok {
			return x.r.corrupt(&lo, 0, format.ErrShape)
		}
		changed, err := format.HasVersionIn(x.it.Key(), newest, part.after, part.at, value)
		if err != nil {
			return x.r.corrupt(&p, newest, err)
		}
		if changed {
			if err := x.fn(p.PageKey().RelFileLocator, p.PageKey().Block, 1); err != nil {
				return err
			}
		}
		switch start := format.BucketEnd(part.at); {
		case changed || newest <= part.after:
			valid = x.it.NextPrefix()
		case newest > start: // skip the page's later history
			valid = x.it.SeekGE(p.AppendKey(x.r.key[:0], start))
		default:
			valid = x.it.Next()
		}
	}
	if err := x.it.Error(); err != nil {
		return x.r.corrupt(&lo, 0, err)
	}
	return x.ctx.Err()
}

// ChangedBlocks lists the blocks of a chunk for which the layer has a version in (after, at], in ascending order.
func (f *LayerFile) ChangedBlocks(ctx context.Context, k placement.Chunk, after, at pg.LSN) (blocks []pg.BlockNumber, err error) {
	lo, hi := chunks{f.SegmentBlocks, f.Shards}.chunkRange(f.Branch, k)
	for i, p := range f.parts {
		if bytes.Compare(p.Last, lo[:]) < 0 || bytes.Compare(p.First, hi[:]) >= 0 {
			continue
		}
		t, err := f.table(ctx, i)
		if err == nil {
			blocks, err = t.appendChanged(ctx, blocks, lo[:], hi[:], after, at)
		}
		if err != nil {
			return nil, fmt.Errorf("chunk %s in a layer of %s: %w", k, f.what(), err)
		}
	}
	return slices.Compact(blocks), nil
}

func (t tableReader) appendChanged(ctx context.Context, blocks []pg.BlockNumber, lo, hi []byte, after, at pg.LSN) (_ []pg.BlockNumber, err error) {
	filterer, err := sstable.IntersectsTable(format.ChangedIn(after, at), nil, t.UserProperties, nil)
	if err != nil || filterer == nil {
		return blocks, err
	}
	it, err := t.NewPointIter(ctx, sstable.IterOptions{
		Lower: lo, Upper: hi, Filterer: filterer, FilterBlockSizeLimit: sstable.NeverUseFilterBlock,
		ReaderProvider: sstable.MakeTrivialReaderProvider(t.Reader), BlobContext: sstable.AssertNoBlobHandles,
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	for kv := it.First(); kv != nil; kv = it.Next() {
		p, newest, ok := format.SplitKey(kv.K.UserKey)
		if !ok {
			return nil, format.ErrShape
		}
		changed, err := format.HasVersionIn(kv.K.UserKey, newest, after, at, func() ([]byte, error) {
			value, _, err := kv.Value(nil)
			return value, err
		})
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, err
		}
		if changed {
			blocks = append(blocks, p.PageKey().Block)
		}
	}
	return blocks, it.Error()
}

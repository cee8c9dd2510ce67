package chunk

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file finds corruption and tracks it by shard, in memory. A shard stays marked until EvictShards removes its
// corrupt blocks from the tables, after which it can be imported again. Scans hold no lock; CorruptShards takes
// Store.tables.

// markCorrupt marks the shard of a corrupt local page. It ignores metadata, which cannot be fetched again.
func (s *Store) markCorrupt(e *CorruptError) {
	if e.at == nil {
		return
	}
	shard := placement.Shard(e.at.Shard())
	if _, known := s.corruptShards.LoadOrStore(shardOf{e.at.Branch(), shard}, struct{}{}); !known {
		s.log.Error("a shard is corrupt on disk; its pages are read from other replicas or the object store, if they have them", "branch", e.at.Branch(), "shard", shard, "page", e.Key, "err", e.Err)
	}
}

// ShardSpan is an inclusive range of shards.
type ShardSpan struct {
	First, Last placement.Shard
}

// CorruptShards returns the shards of a lineage in which corruption was found. Each span includes the neighbors that
// share a corrupt block, and must be evicted as a whole. Shards that cannot be repaired are reported in err; the spans
// are valid even then.
func (s *Store) CorruptShards(branch uint32) (spans []ShardSpan, err error) {
	var shards []placement.Shard
	s.corruptShards.Range(func(k, _ any) bool {
		if id := k.(shardOf); id.branch == branch {
			shards = append(shards, id.shard)
		}
		return true
	})
	slices.Sort(shards)
	var errs []error
	for _, shard := range shards {
		if n := len(spans); n > 0 && shard <= spans[n-1].Last {
			continue
		}
		span, err := s.excisableSpan(branch, shard)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		for n := len(spans); n > 0 && spans[n-1].Last >= span.First; n = len(spans) {
			span.First = min(span.First, spans[n-1].First)
			spans = spans[:n-1]
		}
		spans = append(spans, span)
	}
	return spans, errors.Join(errs...)
}

// CorruptCount returns the number of shards, of all lineages, that are marked corrupt.
func (s *Store) CorruptCount() (n int) {
	s.corruptShards.Range(func(any, any) bool { n++; return true })
	return n
}

// excisableSpan widens a shard to a span that has no corrupt block at either boundary.
func (s *Store) excisableSpan(branch uint32, shard placement.Shard) (ShardSpan, error) {
	span := ShardSpan{shard, shard}
	for {
		lo, _ := format.ShardRange(branch, span.First)
		_, hi := format.ShardRange(branch, span.Last)
		err := s.checkEdges(lo, hi)
		var edge *EdgeError
		if !errors.As(err, &edge) {
			return span, err
		}
		switch {
		case !edge.After && span.First > 0:
			span.First--
		case edge.After && uint32(span.Last)+1 < s.opt.Shards:
			span.Last++
		default:
			return span, fmt.Errorf("cannot repair shard %d of lineage %d: a corrupt block also holds data other than the lineage's pages; "+
				"start the node with an empty data directory: %w", shard, branch, err)
		}
	}
}

// Locate finds the corrupt shards if Pebble has reported corruption since the last call. That may have been in a
// compaction or an export, among versions that no read asks for. CorruptShards lists the shards afterwards.
func (s *Store) Locate(ctx context.Context) error {
	if !s.suspect.Swap(false) {
		return nil
	}
	var errs []error
	for _, branch := range s.Branches() {
		errs = append(errs, s.Scrub(ctx, branch, func(placement.Shard, error) {}))
	}
	err := errors.Join(errs...)
	if err != nil {
		s.suspect.Store(true)
	}
	return err
}

// Scrub verifies the checksums of all page versions in a lineage's owned shards and chunks. It calls report once for
// each corrupt shard, and marks the shard for CorruptShards. Corruption is not returned as an error.
func (s *Store) Scrub(ctx context.Context, branch uint32, report func(shard placement.Shard, err error)) error {
	if err := s.flush(true); err != nil && !errors.Is(err, ErrFull) { // a full disk does not prevent the scan
		return err
	}
	b := s.branch(branch)
	for shard := range placement.Shard(s.opt.Shards) {
		c := b.cover.Load()
		if _, other := c.ownsOther(shard, s.opt.Shards); !c.shard(shard).Owned && !other {
			continue
		}
		lo, hi := format.ShardRange(branch, shard)
		err := s.scrub(ctx, lo, hi)
		if corrupt, ok := errors.AsType[*CorruptError](err); ok {
			s.markCorrupt(corrupt)
			report(shard, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// ScrubUnsharded reads the pages of all unsharded lineages, and reports each lineage that has a corrupt one.
func ScrubUnsharded(ctx context.Context, s *Store, report func(branch uint32, err error)) error {
	if err := s.flush(true); err != nil && !errors.Is(err, ErrFull) {
		return err
	}
	for _, branch := range Unsharded(s) {
		lo, hi := branchRange(format.ClassPage, branch)
		err := s.scrub(ctx, lo, hi)
		if _, corrupt := errors.AsType[*CorruptError](err); corrupt {
			report(branch, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) scrub(ctx context.Context, lo, hi format.Prefix) error {
	it, r, done, err := s.tableIterators(0)
	if err != nil {
		return err
	}
	defer done()
	it.SetBounds(lo[:], hi[:])
	at := lo
	for ok := it.First(); ok; ok = it.Next() {
		p, lsn, known := format.SplitKey(it.Key())
		if !known {
			return r.corrupt(&at, 0, format.ErrShape)
		}
		at = p
		v, err := it.ValueAndErr()
		if err == nil {
			err = format.VersionsOf(it.Key(), v, func(*format.Prefix, pg.LSN, []byte) error { return nil })
		}
		if err != nil {
			return r.corrupt(&at, lsn, err)
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	if err := it.Error(); err != nil {
		return r.corrupt(&at, 0, err)
	}
	return nil
}

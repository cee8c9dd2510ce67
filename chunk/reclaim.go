package chunk

import (
	"context"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2"

	"everpage/wal/pg"
)

// This file frees the space of excised keys, which stay on disk until the rest of their table is rewritten. Pebble does
// that in the upper levels as long as new tables arrive, but never in the lowest. A rewrite keeps all versions, and
// holds Store.tables for one key range at a time.

// Partly excised L0 tables are compacted when they waste more than 1/wastedShare of the store's disk space.
const wastedShare = 8

// Reclaim frees disk space after evictions and drops, by rewriting tables of which less than half is still in use. It
// must not be called during or after Close.
func (s *Store) Reclaim(ctx context.Context) error {
	levels, err := database(s).SSTables()
	if err != nil {
		return err
	}
	rests, _ := cutTables(s, slices.Concat(levels[1:]...))
	for _, t := range rests {
		lo, _, first := format.SplitKey(t.Smallest.UserKey)
		hi, _, last := format.SplitKey(t.Largest.UserKey)
		if !first || !last || lo.Class() != format.ClassPage || hi.Class() != format.ClassPage || lo.Branch() != hi.Branch() {
			continue
		}
		e := &evictor{s: s, ctx: ctx, upTo: func(*format.Prefix) pg.LSN { return 0 }}
		for hi = hi.Next(); lo.Compare(&hi) < 0; {
			if lo, err = e.piece(lo, hi); err != nil {
				return fmt.Errorf("reclaim: %w", err)
			}
		}
	}
	return reclaimLevel0(ctx, s)
}

// reclaimLevel0 compacts partly excised L0 tables. They may span all keys, so they are not rewritten individually.
func reclaimLevel0(ctx context.Context, s *Store) error {
	for before := ^uint64(0); ; {
		levels, err := database(s).SSTables()
		if err != nil {
			return err
		}
		rests, wasted := cutTables(s, levels[0])
		if wasted >= before || wasted <= s.Stats().DiskBytes/wastedShare {
			return nil
		}
		before = wasted
		p, _, _ := format.SplitKey(rests[0].Smallest.UserKey)
		next := p.Next()
		if err := database(s).Compact(ctx, p[:], next[:], false); err != nil {
			return fmt.Errorf("reclaim: %w", err)
		}
	}
}

// cutTables returns the virtual tables that together use less than half of their backing file, and the unused bytes.
func cutTables(s *Store, tables []pebble.SSTableInfo) (rests []pebble.SSTableInfo, wasted uint64) {
	byFile := map[uint64][]pebble.SSTableInfo{}
	for _, t := range tables {
		if t.Virtual && t.BackingType == pebble.BackingTypeLocal {
			byFile[uint64(t.BackingSSTNum)] = append(byFile[uint64(t.BackingSSTNum)], t)
		}
	}
	for number, list := range byFile {
		var left uint64
		for _, t := range list {
			left += t.Size
		}
		st, err := s.fs.Stat(s.fs.PathJoin(s.opt.Dir, "pebble", fmt.Sprintf("%06d.sst", number)))
		if err != nil || 2*left >= uint64(st.Size()) {
			continue // already deleted, or mostly in use
		}
		rests, wasted = append(rests, list...), wasted+uint64(st.Size())-left
	}
	return rests, wasted
}

package chunk

import (
	"context"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2"

	"everpage/wal/pg"
)

// What is cut out of a table leaves the disk only when the rest of the table is written anew. The database does that by
// itself in its upper levels as long as new tables arrive, and never in the lowest.

// wastedShare is the part of the store's disk space that cut tables of level 0 may waste until they are compacted.
const wastedShare = 8

// Reclaim frees the space of the tables of which less than half is left.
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

// reclaimLevel0 compacts cut tables of level 0. Their rests may span all keys, so they are not written anew one by one.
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

// cutTables selects the tables that are all that is left of a file, and less than half of it. wasted is what else their files hold.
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
			continue // it has gone meanwhile, or is worth its space
		}
		rests, wasted = append(rests, list...), wasted+uint64(st.Size())-left
	}
	return rests, wasted
}

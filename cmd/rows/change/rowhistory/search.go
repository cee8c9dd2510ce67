package rowhistory

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file collects the tuples that had the key in one period, from all versions of the pages that may have held them.

// tuple is a committed version of the row. Born and Died are zero outside its period.
type tuple struct {
	*mvcc.Version
	leaf *leaf
	text [][]byte
}

// transient reports whether only the transaction that made the tuple ever saw it.
func (t *tuple) transient() bool { return t.Born.End != 0 && t.Born.End == t.Died.End }

// pageRanges says which pages may have had the key, and when.
type pageRanges = map[pg.BlockNumber][]mvcc.Range

func (p *period) whole() mvcc.Range { return mvcc.Range{After: p.from, Until: p.to} }

// search returns the committed tuples of a leaf that may have had the key in a period.
//
// It uses an index if there is one whose entries are in the expected order. Otherwise it takes the pages that had the
// key at the start of the period, which a full scan finds, and all pages that changed during it.
func (r *reader) search(ctx context.Context, p *period, l *leaf, k key) ([]*mvcc.Version, error) {
	filter := func(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) { return k.filter(ctx, l, tuples) }
	if index := k.bestIndex(l); index != nil {
		pages, err := index.HeapRanges(ctx, r.past, p.whole())
		if err == nil {
			return r.collect(ctx, p, l.file, pages, filter)
		}
		if !errors.Is(err, mvcc.ErrOrder) {
			return nil, err
		}
	}
	r.note("every page of the table was searched for all or part of the span, because no usable B-tree index began with the key")
	pages := pageRanges{}
	err := mvcc.Scan(ctx, r.past, l.file, p.from, func(block, size pg.BlockNumber, tuples []mvcc.Tuple) error {
		if tuples, err := filter(tuples); err != nil {
			return fmt.Errorf("block %d at %s: %w", block, p.from, err)
		} else if len(tuples) > 0 {
			pages[block] = []mvcc.Range{p.whole()}
		}
		r.Progress(int64(block+1)*pg.BlockSize, int64(size)*pg.BlockSize)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return r.collectChanged(ctx, p, l.file, pages, filter)
}

// collectChanged is collect for the given pages and all that changed in the period.
func (r *reader) collectChanged(ctx context.Context, p *period, file pg.RelFileLocator, pages pageRanges, filter mvcc.Filter) ([]*mvcc.Version, error) {
	if p.from < p.to {
		err := r.pages.ChangedBlocks(ctx, r.at(p.to), p.from, []pg.RelFileLocator{file}, func(_ pg.RelFileLocator, blocks []pg.BlockNumber) error {
			for _, block := range blocks {
				pages[block] = []mvcc.Range{p.whole()}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return r.collect(ctx, p, file, pages, filter)
}

// collect returns the wanted tuples that pages had in their ranges, as far as they were committed and not dead before
// the period.
func (r *reader) collect(ctx context.Context, p *period, file pg.RelFileLocator, pages pageRanges, filter mvcc.Filter) (all []*mvcc.Version, err error) {
	ranges := func(block pg.BlockNumber) []mvcc.Range { return pages[block] }
	err = mvcc.ScanVersions(ctx, r.past, file, slices.Sorted(maps.Keys(pages)), ranges, filter, func(found []*mvcc.Version, done int) error {
		all = append(all, found...)
		r.Progress(int64(done)*pg.BlockSize, int64(len(pages))*pg.BlockSize)
		return nil
	})
	if err != nil || len(all) == 0 {
		return nil, err
	}
	if p.span == nil {
		if p.span, err = mvcc.OpenSpan(ctx, r.past, p.whole()); err != nil {
			return nil, err
		}
	}
	return p.span.Resolve(ctx, all)
}

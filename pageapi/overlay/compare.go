package overlay

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

// comparePages is the number of pages in one request of a comparison.
const comparePages = 32

// compare returns the differences of those local pages that resemble the nodes'.
func (f *File) compare(ctx context.Context, blocks []pg.BlockNumber) ([]difference, error) {
	share := max(comparePages, len(blocks)/f.dir.workers+1)
	shares := slices.Collect(slices.Chunk(blocks, share))
	results := make([][]difference, len(shares))
	g, ctx := errgroup.WithContext(ctx)
	for i, blocks := range shares {
		g.Go(func() (err error) {
			results[i], err = f.compareSerially(ctx, blocks)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(results...), nil
}

func (f *File) compareSerially(ctx context.Context, blocks []pg.BlockNumber) (differences []difference, err error) {
	remote := make([]byte, min(len(blocks), comparePages)*pg.BlockSize)
	page := make([]byte, pg.BlockSize)
	dropHints := f.dir.mayDropHints()
	for part := range slices.Chunk(blocks, comparePages) {
		if err := f.dir.readAtBase(ctx, f.seg, part, remote[:len(part)*pg.BlockSize], nil); err != nil {
			return nil, err
		}
		for i, block := range part {
			f.mu.RLock()
			err := f.readLocal(page, int64(block)*pg.BlockSize)
			f.mu.RUnlock()
			if err != nil {
				return nil, err
			}
			if dropHints && addsOnlyHints(page, pageAt(remote, i)) {
				copy(page, pageAt(remote, i))
			}
			if diff, ok := differenceOf(block, page, pageAt(remote, i)); ok {
				differences = append(differences, diff)
			}
		}
	}
	return differences, nil
}

package overlay

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/redo"
	"everpage/wal/pg"
)

// comparePages is the number of pages in one request of a comparison.
const comparePages = 32

// compare returns the differences of those local pages that resemble the nodes'.
func (f *File) compare(ctx context.Context, blocks []pg.BlockNumber) ([]difference, error) {
	server := f.dir.observeServer() // before any page is read
	defer f.dir.saveMismatches()
	share := max(comparePages, len(blocks)/f.dir.workers+1)
	shares := slices.Collect(slices.Chunk(blocks, share))
	results := make([][]difference, len(shares))
	g, ctx := errgroup.WithContext(ctx)
	for i, blocks := range shares {
		g.Go(func() (err error) {
			c := &comparison{file: f, server: server, base: f.dir.Base().LSN}
			results[i], err = c.run(ctx, blocks)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(results...), nil
}

// comparison compares pages of one file with the nodes', one at a time.
type comparison struct {
	file    *File
	server  serverState
	base    pg.LSN
	scratch redo.CheckScratch
}

func (c *comparison) run(ctx context.Context, blocks []pg.BlockNumber) (differences []difference, err error) {
	f := c.file
	remote := make([]byte, min(len(blocks), comparePages)*pg.BlockSize)
	page := make([]byte, pg.BlockSize)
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
			if diff, ok := c.reduce(block, page, pageAt(remote, i)); ok {
				differences = append(differences, diff)
			}
		}
	}
	return differences, nil
}

// reduce returns what is stored in place of a page, which it may overwrite. ok is false if the page stays local.
func (c *comparison) reduce(block pg.BlockNumber, page, remote pg.Page) (diff difference, ok bool) {
	verdict := c.check(block, page, remote)
	if verdict == pageMismatched {
		c.file.recordMismatch(block, page.LSN(), remote.LSN())
	}
	if verdict == pageMismatched || verdict == pageSuspect {
		return difference{}, false
	}
	// A tool that writes a backup to the directory may verify each byte afterwards, but a server does not.
	if verdict == pageAgrees && c.server.running {
		adoptFreeSpace(page, remote)
	}
	if c.server.standby && c.file.dir.o.DropHints && addsOnlyHints(page, remote) {
		copy(page, remote)
	}
	return differenceOf(block, page, remote, c.file.dir.origin.Format)
}

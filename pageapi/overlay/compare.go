package overlay

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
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
		g.Go(func() error {
			c := &comparison{file: f, server: server, base: f.dir.Base().LSN}
			err := c.run(ctx, blocks)
			results[i] = c.differences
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
	remote  []byte // the nodes' pages of one request

	differences []difference
}

func (c *comparison) run(ctx context.Context, blocks []pg.BlockNumber) error {
	for part := range slices.Chunk(blocks, comparePages) {
		if err := c.comparePart(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// comparePart compares the pages of one request. If a node cannot produce one of them, it is narrowed down and skipped.
func (c *comparison) comparePart(ctx context.Context, part []pg.BlockNumber) error {
	f := c.file
	asked := part
	if len(part) == 1 { // the read of a single block would wait for all replicas to prove a loss, which skipping does not need
		asked = []pg.BlockNumber{part[0], part[0]}
	}
	if c.remote == nil {
		c.remote = make([]byte, comparePages*pg.BlockSize)
	}
	err := f.dir.readAtBase(ctx, f.seg, asked, c.remote[:len(asked)*pg.BlockSize], nil)
	if err == nil {
		return c.reduceAll(part)
	}
	c.remote = nil // a read that has failed may still write to it
	switch {
	case !datadir.MetLoss(err):
		return err
	case len(part) == 1:
		f.dir.unreadable.add(f.seg, part[0], err)
		return nil
	}
	if err := c.comparePart(ctx, part[:len(part)/2]); err != nil {
		return err
	}
	return c.comparePart(ctx, part[len(part)/2:])
}

// reduceAll adds the differences of local pages to the nodes', which have just been read.
func (c *comparison) reduceAll(blocks []pg.BlockNumber) error {
	f := c.file
	local, recycle := pageBuffer(len(blocks))
	defer recycle()
	unread := local
	for first, n := range runs(blocks) {
		f.mu.RLock()
		err := f.readLocal(unread[:n*pg.BlockSize], int64(first)*pg.BlockSize)
		f.mu.RUnlock()
		if err != nil {
			return err
		}
		unread = unread[n*pg.BlockSize:]
	}
	for i, block := range blocks {
		if diff, ok := c.reduce(block, pageAt(local, i), pageAt(c.remote, i)); ok {
			c.differences = append(c.differences, diff)
		}
	}
	return nil
}

// reduce returns what is stored in place of a page, which it may overwrite. ok is false if the page stays local.
func (c *comparison) reduce(block pg.BlockNumber, page, remote pg.Page) (diff difference, ok bool) {
	verdict := c.check(block, page, remote)
	if (verdict == pageMismatched || verdict == pageCorrupt) && c.file.isWhole(block, page) {
		c.file.recordMismatch(block, page.LSN(), remote.LSN(), verdict == pageCorrupt)
	}
	if verdict != pageAgrees && verdict != pageExempt {
		return difference{}, false
	}
	// A tool that writes a backup to the directory may verify each byte afterwards, but a server does not.
	if verdict == pageAgrees && c.server.running && differsInFreeSpace(page, remote) {
		adoptFreeSpace(page, remote, c.file.freeSpaceEnd(block, page))
	}
	if c.server.standby && c.file.dir.o.DropHints && addsOnlyHints(page, remote) {
		copy(page, remote)
	}
	return differenceOf(block, page, remote)
}

package pageapi

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file reads all relation pages of a snapshot, to find the damage that no node knows of before a read.

// scanBlocks are read by one call: a mebibyte.
const scanBlocks = 128

// Scan reads every page of the data directory, so that Damaged also reports damage that appears only on reconstruction:
// nodes know which records they could not ingest, but not those whose redo will fail. It costs as much as a restore. If
// progress is not nil, it is called serially with the bytes read so far.
func (s *Snapshot) Scan(ctx context.Context, workers int, progress func(bytes int64)) error {
	forks, err := s.restoredForks(ctx)
	if err != nil {
		return err
	}
	count := serialCounter(progress)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(max(workers, 1))
	for _, r := range forks {
		g.Go(func() error { return s.scan(ctx, r, count) })
	}
	return g.Wait()
}

// scan reads a fork up to the first page that can't be read.
func (s *Snapshot) scan(ctx context.Context, r datadir.Relation, count func(blocks pg.BlockNumber)) error {
	for first := pg.BlockNumber(0); first < r.Blocks; first += scanBlocks {
		n := min(r.Blocks-first, scanBlocks)
		err := s.probe(ctx, r.RelFork, first, n)
		if CodeOf(err) == Corrupt {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.found = append(s.found, datadir.Damage{RelFork: r.RelFork, Err: err})
			return nil
		}
		if err != nil {
			return err
		}
		count(n)
	}
	return nil
}

// FindLost reads every relation page of the data directory, and returns those whose damage is proven. It fails if any
// other page cannot be read. The arguments are those of Scan.
func (s *Snapshot) FindLost(ctx context.Context, workers int, progress func(bytes int64)) (*datadir.Losses, error) {
	forks, err := s.restoredForks(ctx)
	if err != nil {
		return nil, err
	}
	lost := &datadir.Losses{}
	find := func(ctx context.Context, fork pg.RelFork, first, n pg.BlockNumber) error {
		read := func(first, n pg.BlockNumber) error { return s.probe(ctx, fork, first, n) }
		err := datadir.ReadAround(first, n, read, func(block pg.BlockNumber, cause error) { lost.Add(fork, block, cause) })
		if err != nil {
			return fmt.Errorf("%s: %w", s.Major().RelationPath(fork, 0), err)
		}
		return nil
	}
	for _, d := range s.state.Damage { // WAL can refer to a page beyond the end of its file
		if _, isSLRU := d.Key.SLRU(); isSLRU || d.Key.Fork != pg.MainFork {
			continue
		}
		if err := find(ctx, d.Key.RelFork, d.Key.Block, 1); err != nil && CodeOf(err) != NotFound {
			return nil, err
		}
	}
	count := serialCounter(progress)
	g, reading := errgroup.WithContext(ctx)
	g.SetLimit(2 * max(workers, 1)) // as many as a restore has
	for _, r := range forks {
		for first := pg.BlockNumber(0); first < r.Blocks && reading.Err() == nil; first += scanBlocks {
			n := min(r.Blocks-first, scanBlocks)
			g.Go(func() error {
				defer count(n)
				return find(reading, r.RelFork, first, n)
			})
		}
	}
	return lost, errors.Join(g.Wait(), ctx.Err())
}

// restoredForks lists the forks that a data directory is made from: no free space maps, and of unlogged relations only
// the initialization fork.
func (s *Snapshot) restoredForks(ctx context.Context) (forks []datadir.Relation, err error) {
	unlogged := map[pg.RelFileLocator]bool{}
	err = s.Relations(ctx, s.pos.LSN, func(r datadir.Relation) error {
		if r.Fork == pg.InitFork {
			unlogged[r.RelFileLocator] = true
		}
		forks = append(forks, r)
		return nil
	})
	return slices.DeleteFunc(forks, func(r datadir.Relation) bool {
		return r.Fork == pg.FSMFork || (unlogged[r.RelFileLocator] && r.Fork != pg.InitFork)
	}), err
}

var scanBuffers = sync.Pool{New: func() any { return new([scanBlocks * pg.BlockSize]byte) }}

// probe reads up to scanBlocks pages and discards them.
func (s *Snapshot) probe(ctx context.Context, fork pg.RelFork, first, n pg.BlockNumber) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if n < scanBlocks {
		return s.ReadBlocks(ctx, fork, first, s.pos.LSN, make([]byte, n*pg.BlockSize))
	}
	buffer := scanBuffers.Get().(*[scanBlocks * pg.BlockSize]byte)
	if err := s.ReadBlocks(ctx, fork, first, s.pos.LSN, buffer[:]); err != nil {
		return err // the read may still write to the buffer
	}
	scanBuffers.Put(buffer)
	return nil
}

// serialCounter returns a function that adds up blocks, and passes their bytes to progress unless that is nil.
func serialCounter(progress func(bytes int64)) func(blocks pg.BlockNumber) {
	var mu sync.Mutex
	var sum int64
	return func(blocks pg.BlockNumber) {
		mu.Lock()
		defer mu.Unlock()
		sum += int64(blocks) * pg.BlockSize
		if progress != nil {
			progress(sum)
		}
	}
}

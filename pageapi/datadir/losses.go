package datadir

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"everpage/wal/pg"
)

// This file narrows a failed read down to the pages that are lost (see ErrPageLost), keeps a list of them, and has the
// readers that put something else in their place.

// MetLoss reports whether a read has failed because of a lost page.
func MetLoss(err error) bool {
	return errors.Is(err, ErrPageLost) || errors.Is(err, ErrSomePageLost)
}

// ReadAround calls read for n blocks. If that meets a lost page, it reads both halves in the same way, so that each block
// is either read or passed to lost. Any other error ends it.
func ReadAround(first, n pg.BlockNumber, read func(first, n pg.BlockNumber) error, lost func(block pg.BlockNumber, cause error)) error {
	err := read(first, n)
	if n == 1 && errors.Is(err, ErrPageLost) {
		lost(first, err)
		return nil
	}
	if n <= 1 || !MetLoss(err) {
		return err
	}
	if err := ReadAround(first, n/2, read, lost); err != nil {
		return err
	}
	return ReadAround(first+n/2, n-n/2, read, lost)
}

// Losses is a set of lost pages. The zero value is empty. It is safe for concurrent use.
type Losses struct {
	mu    sync.Mutex
	forks map[pg.RelFork]*forkLosses
}

type forkLosses struct {
	blocks []pg.BlockNumber // ascending
	cause  error            // of the first one
}

// Add records that a page is lost.
func (l *Losses) Add(fork pg.RelFork, block pg.BlockNumber, cause error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.forks == nil {
		l.forks = map[pg.RelFork]*forkLosses{}
	}
	if l.forks[fork] == nil {
		l.forks[fork] = &forkLosses{}
	}
	f := l.forks[fork]
	i, found := slices.BinarySearch(f.blocks, block)
	if !found {
		f.blocks = slices.Insert(f.blocks, i, block)
	}
	if i == 0 {
		f.cause = cause
	}
}

// Pages returns the number of lost pages. l may be nil.
func (l *Losses) Pages() (n int) {
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range l.forks {
		n += len(f.blocks)
	}
	return n
}

// Forks returns the forks that have lost pages, in order.
func (l *Losses) Forks() []pg.RelFork {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Keys(l.forks), compareForks)
}

func compareForks(a, b pg.RelFork) int {
	return pg.PageKey{RelFork: a}.Compare(pg.PageKey{RelFork: b})
}

// Blocks returns the lost blocks of a fork, in ascending order.
func (l *Losses) Blocks(fork pg.RelFork) []pg.BlockNumber { return l.between(fork, 0, pg.InvalidBlock) }

func (l *Losses) between(fork pg.RelFork, first, end pg.BlockNumber) []pg.BlockNumber {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.forks[fork]
	if f == nil {
		return nil
	}
	from, _ := slices.BinarySearch(f.blocks, first)
	to, _ := slices.BinarySearch(f.blocks, end)
	return slices.Clone(f.blocks[from:to])
}

// Cause returns why the first lost block of a fork is lost, or nil if it has none.
func (l *Losses) Cause(fork pg.RelFork) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f := l.forks[fork]; f != nil {
		return f.cause
	}
	return nil
}

// zeroing reads zeros for exactly the pages of a list. A lost page that is not listed is an error.
type zeroing struct {
	src  BlockReader
	lost *Losses
}

func (z zeroing) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	for _, block := range z.lost.between(fork, first, first+pg.BlockNumber(len(dst)/pg.BlockSize)) {
		intact := int(block-first) * pg.BlockSize
		if intact > 0 {
			if err := z.src.ReadBlocks(ctx, fork, first, at, dst[:intact]); err != nil {
				return err
			}
		}
		clear(dst[intact : intact+pg.BlockSize])
		first, dst = block+1, dst[intact+pg.BlockSize:]
	}
	if len(dst) == 0 {
		return nil
	}
	return z.src.ReadBlocks(ctx, fork, first, at, dst)
}

// invalidating reads a page with an invalid header for each lost one. An ordinary file cannot give an I/O error, but
// PostgreSQL rejects such a page as well (PageIsVerified), whereas it takes zeros for an empty page.
type invalidating struct{ src BlockReader }

var scratchBuffers = sync.Pool{New: func() any { return new([]byte) }}

func (v invalidating) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if _, isSLRU := (pg.PageKey{RelFork: fork}).SLRU(); isSLRU {
		return v.src.ReadBlocks(ctx, fork, first, at, dst)
	}
	read := func(from, n pg.BlockNumber) error {
		// A read that has failed may still write to its buffer, so that is neither dst nor used again.
		scratch := scratchBuffers.Get().(*[]byte)
		size := int(n) * pg.BlockSize
		*scratch = slices.Grow((*scratch)[:0], size)[:size]
		if err := v.src.ReadBlocks(ctx, fork, from, at, *scratch); err != nil {
			return err
		}
		copy(dst[int(from-first)*pg.BlockSize:], *scratch)
		scratchBuffers.Put(scratch)
		return nil
	}
	return ReadAround(first, pg.BlockNumber(len(dst)/pg.BlockSize), read, func(block pg.BlockNumber, _ error) {
		page := pg.Page(dst[int(block-first)*pg.BlockSize:][:pg.BlockSize])
		clear(page)
		page.SetLower(pg.BlockSize)
		page.SetUpper(1)
		copy(page[pg.PageHeaderSize:], "everpage: this page is lost")
	})
}

// substituted is a Source whose pages come from another reader.
type substituted struct {
	Source
	pages BlockReader
}

func (s substituted) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	return s.pages.ReadBlocks(ctx, fork, first, at, dst)
}

package chunk

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file implements sequential reads, which reuse one reader and step its iterator instead of seeking. The
// invariants and locks are those of read.go.

// Pages reads consecutive pages of a fork into dst, whose length must be a multiple of pg.BlockSize. Results and errors
// are those of Page. It makes one pass over the versions, and caches only pages with long chains, since a scan is
// rarely repeated.
func (s *Store) Pages(ctx context.Context, branch uint32, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	blocks := make([]pg.BlockNumber, len(dst)/pg.BlockSize)
	for i := range blocks {
		blocks[i] = first + pg.BlockNumber(i)
	}
	return s.ScanBlocks(ctx, branch, fork, blocks, at, dst)
}

// ScanBlocks is like Pages for any blocks. It is efficient if they ascend with small gaps.
func (s *Store) ScanBlocks(ctx context.Context, branch uint32, fork pg.RelFork, blocks []pg.BlockNumber, at pg.LSN, dst []byte) error {
	if len(dst) != len(blocks)*pg.BlockSize || slices.Contains(blocks, pg.InvalidBlock) {
		return fmt.Errorf("%s: invalid read of %d blocks into %d bytes", fork, len(blocks), len(dst))
	}
	b, sums, err := s.openFork(branch, pg.PageKey{RelFork: fork}, at)
	if err != nil || len(blocks) == 0 {
		return err
	}
	p := pass{s: s, b: b, at: at, ahead: ahead{segment: s.opt.SegmentBlocks, end: slices.Max(blocks) + 1}}
	defer p.end()
	for i, block := range blocks {
		if err := ctx.Err(); err != nil {
			return err
		}
		began := time.Now()
		key, page := pg.PageKey{RelFork: fork, Block: block}, pg.Page(dst[i*pg.BlockSize:(i+1)*pg.BlockSize])
		from := FromMemory
		ok, summed := s.cache.At(b.id, key, at, page)
		if !ok {
			if from, err = p.page(ctx, key, page); err != nil {
				return err
			}
		}
		if sums && !summed && !page.IsNew() {
			page.SetStoredChecksum(s.opt.Checksum(page, key.Block))
		}
		if s.opt.Took != nil {
			s.opt.Took(from, time.Since(began))
		}
	}
	return nil
}

// pass reconstructs consecutive pages with one reader.
type pass struct {
	s  *Store
	b  *branchState
	at pg.LSN
	r  *reader // nil: the next page needs a new one
	v  view

	ahead ahead
}

func (p *pass) end() {
	if p.r != nil {
		p.r.release()
		p.r = nil
	}
}

func (p *pass) page(ctx context.Context, key pg.PageKey, dst pg.Page) (from ReadFrom, err error) {
	if p.r == nil {
		if p.r, p.v, err = p.s.view(ctx, p.b); err != nil {
			return from, err
		}
		if err := p.s.checkRetained(p.b, p.at); err != nil {
			return from, err
		}
		p.r.scan.on, p.r.scan.end = true, p.ahead.end
		p.r.readAsOf(key.RelFork, p.at)
		if src, ok := p.v.src.(PagesSource); ok {
			p.ahead.PagesSource = src
			p.v.src = &p.ahead
		}
	}
	p.ahead.asked = false
	err = p.r.page(p.v, p.b, key, p.at, dst)
	from = FromDisk
	if p.r.fetched {
		from = FromElsewhere
	}
	if err == nil && (!p.r.fetched || (p.ahead.PagesSource != nil && !p.ahead.asked)) {
		return from, nil
	}
	p.end() // the source may take long, and a reader holds memtables and tables
	_, err = p.s.readRepair(ctx, p.b, key, p.at, dst, 0, err)
	return from, err
}

// ahead adds read-ahead to a PagesSource.
type ahead struct {
	PagesSource
	segment uint32         // blocks in a chunk
	end     pg.BlockNumber // of the scan

	branch uint32
	first  pg.PageKey // page of lists[0]
	at     pg.LSN
	lists  [][]PageVersion
	asked  bool // the last page caused a request to the source

	singlyTo pg.BlockNumber // end of the last request that failed, whose pages are fetched one by one
}

// maxAhead is the maximum number of pages in one request. Each may have 32 KiB of deltas.
const maxAhead = 128

// Versions implements LayerSource.
func (a *ahead) Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]PageVersion, error) {
	if i := uint64(key.Block) - uint64(a.first.Block); a.branch == branch && a.at == at && a.first.RelFork == key.RelFork && i < uint64(len(a.lists)) {
		return a.lists[i], nil
	}
	a.asked = true
	n := min(uint32(a.end-key.Block), a.segment-key.Block%a.segment, maxAhead)
	if key.Block < a.singlyTo || n == 1 {
		return a.PagesSource.Versions(ctx, branch, key, at)
	}
	lists, err := a.VersionsFrom(ctx, branch, key, int(n), at)
	if err != nil {
		a.singlyTo = key.Block + n
		return a.PagesSource.Versions(ctx, branch, key, at) // the error may concern another page
	}
	a.branch, a.first, a.at, a.lists = branch, key, at, lists
	return lists[0], nil
}

// scan is the state of a reader that visits objects in key order.
type scan struct {
	on   bool
	end  pg.BlockNumber // exclusive end of a scan of pages
	last format.Prefix  // of reader.it; see find
}

// nearPairs is the number of pairs that a scan steps over before it seeks. A step costs about a tenth of a seek.
const nearPairs = 8

// find moves an iterator to the object's first pair at or after key. If there is none, a scan may stop on a later
// object. last is the object that the iterator was moved to before: it is on that or on the first pair after it.
func (r *reader) find(it iterator, last, p *format.Prefix, key []byte) bool {
	if !r.scan.on {
		*last = format.Prefix{}
		// Pebble may step forward through a corrupt block of other pages. After an error it seeks, so retry once.
		return it.SeekPrefixGE(key) || it.Error() != nil && it.SeekPrefixGE(key)
	}
	ahead := *last != format.Prefix{} && last.Compare(p) < 0 // p is not yet passed
	*last = *p
	if ahead {
		for range nearPairs {
			if !it.Valid() {
				break
			}
			if bytes.Compare(it.Key(), key) >= 0 {
				return true
			}
			it.Next()
		}
	}
	return it.SeekGE(key)
}

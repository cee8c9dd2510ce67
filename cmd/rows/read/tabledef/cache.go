package tabledef

import (
	"context"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file keeps catalog pages between readings. A bisection reads the same catalogs at dozens of LSNs, and most pages
// are the same at all of them.

// Cached returns a source that keeps up to limit pages of catalogs, for a caller that reads the same ones repeatedly or
// at many LSNs. It is not safe for concurrent use.
func Cached(src pgcatalog.Source, limit int) pgcatalog.Source {
	return &pageCache{src, limit, map[pg.PageKey]cachedPage{}}
}

type pageCache struct {
	pgcatalog.Source
	limit int
	pages map[pg.PageKey]cachedPage
}

// cachedPage is valid from its own LSN up to the one at which it was read.
type cachedPage struct {
	page pg.Page
	read pg.LSN
}

// ReadBlocks implements pgcatalog.Pages.
//
// It fetches one range, from the first to the last page that the cache lacks. Pages of SLRUs such as pg_xact and new
// pages have no LSN, so they are not cached. A full cache evicts nothing, but still updates the pages that it has.
func (c *pageCache) ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error {
	if _, slru := (pg.PageKey{RelFork: fork}).SLRU(); slru {
		return c.Source.ReadBlocks(ctx, fork, first, at, dst)
	}
	key := func(i int) pg.PageKey { return pg.PageKey{RelFork: fork, Block: first + pg.BlockNumber(i)} }
	low, high := len(dst)/pg.BlockSize, 0 // the pages to read
	for i := range len(dst) / pg.BlockSize {
		if e, ok := c.pages[key(i)]; ok && e.page.LSN() <= at && at <= e.read {
			copy(dst[i*pg.BlockSize:], e.page)
		} else {
			low, high = min(low, i), i+1
		}
	}
	if high == 0 {
		return nil
	}
	if err := c.Source.ReadBlocks(ctx, fork, key(low).Block, at, dst[low*pg.BlockSize:high*pg.BlockSize]); err != nil {
		return err
	}
	for i := low; i < high; i++ {
		page := pg.Page(dst[i*pg.BlockSize:][:pg.BlockSize])
		e, ok := c.pages[key(i)]
		if !page.IsNew() && (!ok && len(c.pages) < c.limit || ok && (e.page.LSN() != page.LSN() || e.read < at)) {
			c.pages[key(i)] = cachedPage{slices.Clone(page), at}
		}
	}
	return nil
}

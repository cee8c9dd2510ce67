package overlay

import (
	"bytes"
	"errors"
	"io/fs"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file checks redo. A stored difference would hide a wrong page on the nodes until another server starts from it.

// verdict is the result of checking the nodes' version of a local page.
type verdict int

const (
	pageAgrees     verdict = iota // as far as WAL defines it
	pageExempt                    // the two need not agree; it may be evicted with its exact bytes
	pageSuspect                   // they differ, possibly for a harmless reason; it stays local and is checked again
	pageMismatched                // they differ; it stays local and is reported
	pageCorrupt                   // the local page fails its checksum; likewise, but the nodes' version is the right one
)

// buildLSN is the highest LSN of a page that has not been logged yet (GistBuildLSN).
const buildLSN = 1

func (c *comparison) check(block pg.BlockNumber, page, remote pg.Page) verdict {
	if bytes.Equal(page, remote) {
		return pageAgrees
	}
	s := c.file.seg
	key := pg.PageKey{RelFork: s.RelFork, Block: s.first() + block}
	if c.isCorrupt(key, page, remote) {
		return pageCorrupt
	}
	if !page.Valid() || page.LSN() <= buildLSN {
		return pageExempt
	}
	switch agreement := redo.ComparePages(key, remote, page, &c.scratch); agreement {
	case redo.PagesUnknown:
		return pageExempt
	case redo.PagesDiffer, redo.PagesDifferInVisibility:
		return c.judge(key, page, remote, agreement)
	}
	return pageAgrees
}

// isCorrupt reports whether the server could not read a local page again, of which the nodes have a version. That may be
// for a byte that a comparison ignores. The write of a page that is older than the last checkpoint is complete, unless
// the page is not logged.
func (c *comparison) isCorrupt(key pg.PageKey, page, remote pg.Page) bool {
	if !c.server.checksums || !c.server.settled || page.LSN() <= buildLSN || page.LSN() > c.server.redo {
		return false
	}
	if page.StoredChecksum() == pg.Checksum(page, key.Block) {
		return false
	}
	return !remote.IsZero() && !c.file.dir.mayBeUnlogged(key.RelFileLocator)
}

// judge decides on a page that differs from the nodes'.
func (c *comparison) judge(key pg.PageKey, page, remote pg.Page, agreement redo.Agreement) verdict {
	d := c.file.dir
	switch {
	case remote.LSN() > max(page.LSN(), c.server.redo):
		return pageExempt // the server has yet to write the newer version, which is checked then
	case isUnfinishedBuild(page, remote), d.mayBeUnlogged(key.RelFileLocator):
		return pageExempt
	case !c.server.settled, page.LSN() > c.base:
		return pageSuspect
	case page.LSN() < remote.LSN(), agreement == redo.PagesDifferInVisibility:
		// The server may have the change in its buffers, or have discarded those because it is dropping the file.
		if d.mismatches.outlastsCheckpoint(key, page, c.base, c.server.redo) {
			return pageMismatched
		}
		return pageSuspect
	case (page.LSN() == remote.LSN() || c.server.checksums) && c.mayBeHalfWritten(key, page):
		return pageSuspect
	}
	return pageMismatched
}

// mayBeHalfWritten allows for a write that the kernel has split. Its first part has the new LSN.
func (c *comparison) mayBeHalfWritten(key pg.PageKey, page pg.Page) bool {
	return page.LSN() > c.server.redo && page.StoredChecksum() != pg.Checksum(page, key.Block)
}

// isUnfinishedBuild recognizes a gap in a sorted index build. Such a build writes pages out of order and before their WAL
// is flushed, so a crash can leave an orphaned file with pages that the nodes never get.
func isUnfinishedBuild(page, remote pg.Page) bool {
	method := redo.MethodOf(page)
	return (method == redo.MethodBtree || method == redo.MethodGist) && remote.IsZero()
}

// mayBeUnlogged reports false if a relation is known to have no init fork.
func (d *Dir) mayBeUnlogged(rel pg.RelFileLocator) bool {
	name := d.rels.path(segment{RelFileLocator: rel, Fork: pg.InitFork})
	_, f, err := d.Lookup(name)
	if f != nil {
		d.Release(f)
	}
	return !errors.Is(err, fs.ErrNotExist)
}

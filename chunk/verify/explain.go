package verify

import (
	"context"
	"errors"

	"everpage/chunk"
	"everpage/redo"
	"everpage/wal"
	"everpage/wal/pg"
)

// lostBits explains visibility map bits that only the primary has. Redo sets and clears the same bits as the primary,
// with one exception: CREATE DATABASE … STRATEGY wal_log logs map pages as standard pages
// (RelationCopyStorageUsingBuffer), so their whole body is omitted as a hole. The primary keeps the bits, but replay
// loses them.
//
// A bit may therefore be missing if the page's newest base version is an XLOG/FPI without a body, and the replayed page
// has not had the bit since.
type lostBits struct {
	store *chunk.Store
	pages map[pg.PageKey]*lostPage
}

// lostPage summarizes the history of one visibility map page.
type lostPage struct {
	seen  pg.LSN // versions up to this LSN were examined
	begin pg.LSN // of the image without a body; 0 if the chain does not start with one
	had   [pg.BlockSize]byte
}

// xlogFPI is XLOG_FPI, a record that has only full-page images.
const xlogFPI = 0xB0

var errSeen = errors.New("looked at before")

// explained reports whether all the given bits may be missing at an LSN. Calls for one page must be in LSN order.
func (l *lostBits) explained(ctx context.Context, key pg.PageKey, at pg.LSN, missing []redo.VMBits) (bool, error) {
	p := l.pages[key]
	if p == nil {
		p = &lostPage{}
		if l.pages == nil {
			l.pages = map[pg.PageKey]*lostPage{}
		}
		l.pages[key] = p
	}
	if err := l.read(ctx, key, at, p); err != nil || p.begin == 0 {
		return false, err
	}
	for _, m := range missing {
		in := int(m.Heap % vmBlocksPerPage)
		if p.had[pg.PageHeaderSize+in/4]>>(2*(in%4))&m.Bits != 0 {
			return false, nil
		}
	}
	return true, nil
}

// vmBlocksPerPage is the number of heap blocks that a visibility map page covers.
const vmBlocksPerPage = (pg.BlockSize - pg.PageHeaderSize) * 4

// version is a version of the page, or of a page that it was copied from.
type version struct {
	key pg.PageKey
	chunk.Version
}

// read updates p with the versions after p.seen.
func (l *lostBits) read(ctx context.Context, key pg.PageKey, at pg.LSN, p *lostPage) error {
	cut, source, err := l.cut(ctx, key, at)
	if err != nil {
		return err
	}
	if cut > p.seen {
		*p = lostPage{seen: cut}
	} else {
		source = pg.RelFileLocator{}
	}
	fresh, began, err := l.versions(ctx, nil, key, p.seen, at)
	for err == nil && !began && source != (pg.RelFileLocator{}) { // each copy leads to a lower LSN
		key.RelFileLocator = source
		upTo := cut - 1
		if cut, source, err = l.cut(ctx, key, upTo); err == nil {
			fresh, began, err = l.versions(ctx, fresh, key, cut, upTo)
		}
	}
	if err != nil {
		return err
	}
	p.seen = at
	return l.take(ctx, fresh, p)
}

// versions appends a page's versions in (since, at], newest first. began reports that it stopped at a base version.
func (l *lostBits) versions(ctx context.Context, to []version, key pg.PageKey, since, at pg.LSN) (out []version, began bool, err error) {
	err = l.store.History(ctx, branch, key, func(v chunk.Version) error {
		switch {
		case v.LSN > at:
			return nil
		case v.LSN <= since:
			return errSeen
		}
		to = append(to, version{key, v})
		if began = begins(v); began {
			return errSeen
		}
		return nil
	})
	if errors.Is(err, errSeen) {
		err = nil
	}
	return to, began, err
}

func begins(v chunk.Version) bool { return v.Kind == chunk.KindImage || v.Kind == chunk.KindInit }

// cut returns the LSN of the newest shrink at or before at that cut off the page, and the original if that was a copy.
func (l *lostBits) cut(ctx context.Context, key pg.PageKey, at pg.LSN) (cut pg.LSN, source pg.RelFileLocator, err error) {
	err = l.store.Sizes(ctx, branch, key.RelFork, func(v chunk.SizeVersion) error {
		if v.LSN > at || !v.Cuts(key.Block) {
			return nil
		}
		cut, source = v.LSN, v.Source
		return errSeen
	})
	if errors.Is(err, errSeen) {
		err = nil
	}
	return cut, source, err
}

// take applies versions, which are ordered newest first, to p.
func (l *lostBits) take(ctx context.Context, versions []version, p *lostPage) error {
	progress, _ := l.store.Progress(branch)
	page := make(pg.Page, pg.BlockSize)
	for i := len(versions) - 1; i >= 0; i-- {
		v := versions[i]
		if begins(v.Version) {
			p.begin = 0
			clear(p.had[:])
			if wal.Rmgr(v.Origin.Rmgr) == wal.RmXLOG && v.Origin.Info&0xF0 == xlogFPI && v.Bytes <= emptyImage {
				p.begin = v.LSN
				continue
			}
		}
		err := l.store.Page(ctx, branch, v.key, max(v.LSN, progress.Consistent), page)
		if errors.Is(err, chunk.ErrNotFound) && v.LSN < progress.Consistent {
			continue // removed before the first readable LSN
		}
		if err != nil {
			return err
		}
		for i := range page {
			p.had[i] |= page[i]
		}
	}
	return nil
}

// emptyImage is the maximum length of an encoded map page without bits: the page header and the hole's position.
const emptyImage = pg.PageHeaderSize + 4

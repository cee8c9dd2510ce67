package pageread

import (
	"cmp"
	"context"

	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads single tuples by their TIDs, whether or not they are visible. A search uses that to find when a tuple
// was written.

// TupleProbe tells whether tuples had been written by an LSN. It caches one page.
type TupleProbe struct {
	Pages mvcc.Pages
	File  pg.RelFileLocator
	lsn   pg.LSN
	block pg.BlockNumber
	page  pg.Page // nil beyond the end of the file
}

// Exists reports whether a version is on its page at an LSN.
func (p *TupleProbe) Exists(ctx context.Context, v *mvcc.Version, lsn pg.LSN) (bool, error) {
	t, err := p.At(ctx, v.TID, lsn)
	return t != nil && t.Xmin() == v.Xmin(), err
}

// At returns the tuple that has a TID at an LSN, or nil.
func (p *TupleProbe) At(ctx context.Context, tid heap.TID, lsn pg.LSN) (heap.Tuple, error) {
	if fork := (pg.RelFork{RelFileLocator: p.File}); p.lsn != lsn || p.block != tid.Block {
		size, err := p.Pages.Blocks(ctx, fork, lsn)
		if p.lsn, p.block, p.page = lsn, tid.Block, nil; err == nil && p.block < size {
			p.page = make(pg.Page, pg.BlockSize)
			err = cmp.Or(p.Pages.ReadBlocks(ctx, fork, p.block, lsn, p.page), mvcc.CheckPage(p.page, p.File, p.block, lsn))
		}
		if err != nil {
			return nil, err
		}
	}
	if p.page == nil {
		return nil, nil
	}
	return mvcc.TupleAt(p.page, tid)
}

// LastVersion follows t_ctid from a tuple that the commit which ends at the moment removed. It returns the version that
// the transaction left, or the zero tuple if it deleted the row. Nothing can have been pruned on the way.
func (m *Moment) LastVersion(ctx context.Context, file pg.RelFileLocator, t mvcc.Tuple) (_ mvcc.Tuple, err error) {
	probe := TupleProbe{Pages: m.Past, File: file}
	for HasSuccessor(t.TID, t.Tuple) && ctx.Err() == nil {
		t.TID = t.Ctid()
		t.Tuple, err = probe.At(ctx, t.TID, m.LSN)
		if err != nil || t.Tuple == nil {
			return mvcc.Tuple{}, err
		}
		if visible, err := m.Visible(ctx, t.Tuple); err != nil || visible {
			return t, err
		}
	}
	return mvcc.Tuple{}, ctx.Err()
}

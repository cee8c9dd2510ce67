package rowchange

import (
	"context"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// version is a tuple that a transaction of a window wrote, deleted or updated.
type version struct {
	tid        heap.TID
	tuple      heap.Tuple
	born, died *pageapi.Commit // nil unless that happened in the window
	updater    pg.TransactionID
}

// window finds the tuple versions of the transactions that commit between two moments.
type window struct {
	source        *Source
	before, after *moment
	commits       map[pg.TransactionID]*pageapi.Commit // by xid, of subtransactions too
}

const (
	blocksAtOnce   = 8    // bounds the page histories that are read concurrently
	versionsAtOnce = 8192 // are held before the next block is read
)

// eachVersion calls fn for the versions in some blocks of a file that exists from one LSN of the window to another.
func (w *window) eachVersion(ctx context.Context, file pg.RelFileLocator, blocks []pg.BlockNumber, from, to pg.LSN, fn func(version)) error {
	for blocks := range slices.Chunk(blocks, 4*blocksAtOnce) {
		states := make([][]pg.LSN, len(blocks))
		g, gctx := errgroup.WithContext(ctx)
		g.SetLimit(blocksAtOnce)
		for i, block := range blocks {
			g.Go(func() (err error) {
				states[i], err = w.fullestStates(gctx, pg.PageKey{RelFork: pg.RelFork{RelFileLocator: file}, Block: block}, from, to)
				return err
			})
		}
		if err := g.Wait(); err != nil {
			return err
		}
		var found []version
		for i, block := range blocks {
			versions, err := w.blockVersions(ctx, file, block, states[i])
			if err != nil {
				return err
			}
			if found = append(found, versions...); len(found) < versionsAtOnce && i < len(blocks)-1 {
				continue
			}
			if err := w.pass(ctx, found, from, to, fn); err != nil {
				return err
			}
			found = nil
		}
	}
	return nil
}

// pass calls fn for the versions that were written or deleted by a transaction that committed in (from, to].
func (w *window) pass(ctx context.Context, versions []version, from, to pg.LSN, fn func(version)) error {
	if err := w.attribute(ctx, versions); err != nil {
		return err
	}
	for _, v := range versions {
		for _, c := range []**pageapi.Commit{&v.born, &v.died} {
			if *c != nil && ((*c).End <= from || (*c).End > to) {
				*c = nil
			}
		}
		if v.born != nil || v.died != nil {
			fn(v)
		}
	}
	return nil
}

var errEnough = errors.New("the remaining versions are not needed")

// keepsTuples reports whether a page version is known to have all tuples of the one before, none of them newly frozen.
func keepsTuples(v pageapi.Version) bool {
	_, record, _ := strings.Cut(v.Record, "/")
	return v.Kind == "delta" && slices.Contains([]string{"INSERT", "MULTI_INSERT", "UPDATE", "HOT_UPDATE", "DELETE", "LOCK", "LOCK_UPDATED", "CONFIRM", "INPLACE"}, record)
}

// fullestStates returns the LSNs in [from, to], newest first, at which a page has to be read to see all its tuples.
func (w *window) fullestStates(ctx context.Context, key pg.PageKey, from, to pg.LSN) (states []pg.LSN, err error) {
	needed := true
	_, err = w.source.Pages.History(ctx, pageapi.Position{Branch: w.after.at.Branch, LSN: to}, key, 0, func(v pageapi.Version) error {
		if needed {
			states = append(states, max(v.LSN, from))
		}
		if needed = !keepsTuples(v); v.LSN <= from {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		err = nil
	}
	return states, err
}

// blockVersions returns the tuples of a block's states that were written or deleted in the window.
func (w *window) blockVersions(ctx context.Context, file pg.RelFileLocator, block pg.BlockNumber, states []pg.LSN) ([]version, error) {
	var versions []version
	seen := map[identity]int{}
	for n, lsn := range states {
		page, err := w.pageAt(ctx, file, block, lsn)
		if err != nil {
			return nil, err
		}
		for item := range itemCount(page) {
			v := version{tid: heap.TID{Block: block, Item: item + 1}}
			if v.tuple, err = tupleAt(page, v.tid); err != nil {
				return nil, err
			} else if v.tuple == nil {
				continue
			}
			id := identity{v.tid, v.tuple.Xmin()}
			if i, ok := seen[id]; ok {
				if !frozen(v.tuple) && frozen(versions[i].tuple) { // so its xmin is of this epoch
					versions[i].tuple.SetInfomask(versions[i].tuple.Infomask() &^ heap.XminFrozen)
				}
				continue
			}
			if v.updater, err = w.updater(ctx, v.tuple, lsn); err != nil {
				return nil, err
			}
			// A tuple that a later state lacks was deleted, or it was never committed, as a killed speculative one.
			if n == 0 || v.updater != 0 {
				v.tuple = slices.Clone(v.tuple)
				seen[id], versions = len(versions), append(versions, v)
			}
		}
	}
	return versions, nil
}

// pageAt returns nil if the file is too short for the block at an LSN.
func (w *window) pageAt(ctx context.Context, file pg.RelFileLocator, block pg.BlockNumber, lsn pg.LSN) (pg.Page, error) {
	at := pageapi.Position{Branch: w.after.at.Branch, LSN: lsn}
	pages, err := readPages(ctx, w.source.Pages, at, file, []pg.BlockNumber{block})
	if err == nil {
		return pages[0], nil
	}
	if size, _, failure := w.source.Pages.RelSize(ctx, at, pg.RelFork{RelFileLocator: file}); failure == nil && block >= size {
		return nil, nil
	}
	return nil, err
}

// updater returns the transaction of the window that deleted or updated a tuple that was read at an LSN, or 0.
func (w *window) updater(ctx context.Context, t heap.Tuple, lsn pg.LSN) (xid pg.TransactionID, err error) {
	m := w.after
	if t.Infomask()&heap.XmaxIsMulti != 0 && !t.LockedOnly() && precedes(t.Xmax(), m.control.Copy.OldestMulti) { // truncated since
		if m, err = w.source.moment(ctx, m.at.Branch, lsn); err != nil {
			return 0, err
		}
	}
	if xid, err = m.updater(ctx, t); err != nil {
		return 0, err
	}
	if ok, err := committedBetween(ctx, w.before, w.after, xid); err != nil || !ok {
		return 0, err
	}
	return xid, nil
}

// attribute sets born and died.
func (w *window) attribute(ctx context.Context, versions []version) error {
	var unknown []pg.TransactionID
	writers := make([]pg.TransactionID, len(versions))
	for i, v := range versions {
		if !frozen(v.tuple) {
			if ok, err := committedBetween(ctx, w.before, w.after, v.tuple.Xmin()); err != nil {
				return err
			} else if ok {
				writers[i] = v.tuple.Xmin()
			}
		}
		for _, xid := range []pg.TransactionID{writers[i], v.updater} {
			if xid != 0 && w.commits[xid] == nil {
				unknown = append(unknown, xid)
			}
		}
	}
	slices.Sort(unknown)
	if err := w.resolve(ctx, slices.Compact(unknown)); err != nil {
		return err
	}
	for i := range versions {
		versions[i].born, versions[i].died = w.commits[writers[i]], w.commits[versions[i].updater]
	}
	return nil
}

// resolve adds xids that committed in the window to w.commits.
func (w *window) resolve(ctx context.Context, xids []pg.TransactionID) error {
	if len(xids) == 0 {
		return nil
	}
	top, err := w.source.Pages.CommitsOf(ctx, w.after.at, xids)
	if err != nil {
		return err
	}
	for _, xid := range xids {
		if c, ok := top[xid]; ok && c.End > w.before.at.LSN {
			w.commits[xid] = &c
		}
	}
	if err := w.tryNeighbors(ctx, slices.DeleteFunc(slices.Clone(xids), func(xid pg.TransactionID) bool { return w.commits[xid] != nil })); err != nil {
		return err
	}
	for _, xid := range xids {
		if w.commits[xid] == nil {
			if err := w.resolveSubtransaction(ctx, xid); err != nil {
				return err
			}
		}
	}
	return nil
}

// tryNeighbors resolves those subtransactions that belong to one of the transactions that began just before them.
func (w *window) tryNeighbors(ctx context.Context, xids []pg.TransactionID) error {
	const distance = 16
	var neighbors []pg.TransactionID
	for _, xid := range xids {
		for i := range pg.TransactionID(distance) {
			neighbors = append(neighbors, xid-1-i)
		}
	}
	if len(neighbors) == 0 {
		return nil
	}
	slices.Sort(neighbors)
	top, err := w.source.Pages.CommitsOf(ctx, w.after.at, slices.Compact(neighbors))
	if err != nil {
		return err
	}
	parents := make([]*pageapi.Commit, len(xids))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(blocksAtOnce)
	for n, xid := range xids {
		g.Go(func() error {
			for i := range pg.TransactionID(distance) {
				if c, ok := top[xid-1-i]; ok && c.Start >= w.before.at.LSN {
					if sets, err := w.sets(ctx, c, xid); err != nil || sets {
						parents[n] = &c
						return err
					}
				}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for n, xid := range xids {
		w.commits[xid] = parents[n]
	}
	return nil
}

// sets reports whether a commit record marks an xid as committed.
func (w *window) sets(ctx context.Context, c pageapi.Commit, xid pg.TransactionID) (bool, error) {
	past, key, page := w.source.Pages.Past(w.after.at.Branch), pg.SLRUPage(pg.Xact, xid/pg.XactsPerPage), make([]byte, pg.BlockSize)
	err := past.ReadBlocks(ctx, key.RelFork, key.Block, c.End, page)
	if errors.Is(err, datadir.ErrAbsent) {
		return false, nil
	} else if err != nil || heap.StatusOf(page, xid) != heap.Committed {
		return false, err
	}
	if err = past.ReadBlocks(ctx, key.RelFork, key.Block, c.Start, page); errors.Is(err, datadir.ErrAbsent) {
		return true, nil
	}
	return err == nil && heap.StatusOf(page, xid) != heap.Committed, err
}

// resolveSubtransaction searches the history of pg_xact, and resolves the subtransaction's siblings too.
func (w *window) resolveSubtransaction(ctx context.Context, xid pg.TransactionID) error {
	c, err := w.source.parentCommit(ctx, w.after, xid)
	if err != nil {
		return err
	}
	children, err := w.source.subtransactions(ctx, w.after.at.Branch, c)
	for _, child := range children {
		w.commits[child] = &c
	}
	return err
}

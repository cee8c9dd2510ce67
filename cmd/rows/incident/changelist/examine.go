package changelist

import (
	"bytes"
	"context"
	"slices"

	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file tells how many rows transactions modified and which columns they changed, without a server. An update or a
// delete leaves its transaction's ID in the old tuple, an update also a pointer to the new one, and neither is pruned before
// the commit. A column has changed if its stored bytes differ between the two, so a TOASTed value that was written again
// counts. Of a large transaction, the first MinRows rows in each file stand for all.

const (
	// maxBlocks bounds the reads of a search to a few seconds.
	maxBlocks = 50_000
	// blocksAtOnce is how many are read before a scan checks whether it has seen enough. Small transactions need all.
	blocksAtOnce = 16
	// maxScanGap is the WAL between two commits of one scan. More may hold a mass change, whose blocks it would read.
	maxScanGap = 1 << 20
)

// updater is a transaction that updated or deleted rows of one file.
type updater struct {
	*episode.Transaction
	detail   *episode.Detail // the result for the transaction
	modified int             // the rows of this file that have been found
}

// scan reads the updates and deletes that neighboring transactions made in one file.
type scan struct {
	*history
	file        pg.RelFileLocator
	first, last *updater
	large       bool                          // it has one transaction, whose rows are counted
	since       pg.LSN                        // precedes their writes
	byXID       map[pg.TransactionID]*updater // also by the IDs of their subtransactions
}

// Examine implements episode.Neighborhood.
func (h *history) Examine(ctx context.Context, commits []*episode.Transaction) ([]episode.Detail, error) {
	details := make([]episode.Detail, len(commits))
	var scans []*scan
	latest := map[pg.RelFileLocator]*scan{}
	for i, c := range commits {
		if _, listed := h.written[c.End]; !listed {
			if _, err := h.window(ctx, c.End-1, c.End); err != nil {
				return nil, h.tolerate(err)
			}
		}
		written := h.written[c.End]
		large := slices.ContainsFunc(c.Effects, func(e episode.Effect) bool { return e.Rows >= MinRows })
		for _, f := range written.Files {
			if f.Kinds&(pageapi.Updates|pageapi.Deletes) == 0 || h.files[f.File].Object == "" {
				continue
			}
			u := &updater{Transaction: c, detail: &details[i]}
			sc := latest[f.File]
			// A large transaction has a scan of its own, which can end early.
			if sc == nil || large || sc.large || c.Start-sc.last.Start > maxScanGap {
				sc = &scan{history: h, file: f.File, first: u, large: large, since: written.First, byXID: map[pg.TransactionID]*updater{}}
				latest[f.File] = sc
				scans = append(scans, sc)
			}
			sc.last = u
			sc.since = min(sc.since, written.First)
			sc.byXID[c.XID] = u
			for _, xid := range written.Subtransactions {
				sc.byXID[xid] = u
			}
		}
	}
	for _, sc := range scans {
		if err := sc.run(ctx); err != nil {
			return nil, h.tolerate(err)
		}
	}
	return details, nil
}

// run reads the blocks that the transactions may have written, in all states from the first commit to the last.
func (sc *scan) run(ctx context.Context) error {
	end, err := pageread.Open(ctx, sc.Source.Pages, sc.list.Branch, sc.last.Start)
	if err != nil {
		return err
	}
	changed, err := pageread.ChangedBlocks(ctx, sc.Source.Pages, end.At, sc.since, []pg.RelFileLocator{sc.file})
	if err != nil {
		return err
	}
	if changed == nil { // a transaction began before the retained history
		return episode.ErrLimit
	}
	states := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{{After: sc.first.Start, Until: sc.last.Start}} }
	for blocks := range slices.Chunk(changed[sc.file], blocksAtOnce) {
		sc.blocksRead += len(blocks)
		if sc.blocksRead > maxBlocks {
			return episode.ErrLimit
		}
		err := mvcc.ScanVersions(ctx, end.Past, sc.file, blocks, states, sc.mayBeWritten, func(versions []*mvcc.Version, _ int) error {
			return sc.compareAll(ctx, end, versions)
		})
		if err != nil || (sc.first == sc.last && sc.first.modified == MinRows) {
			return err
		}
	}
	return nil
}

// mayBeWritten is an mvcc.Filter for the tuples of the transactions. The updater of a locked row is in a multixact.
func (sc *scan) mayBeWritten(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
	return slices.DeleteFunc(tuples, func(t mvcc.Tuple) bool {
		return sc.byXID[t.Xmin()] == nil && sc.byXID[t.Xmax()] == nil && t.Infomask()&heap.XmaxIsMulti == 0
	}), nil
}

// compareAll counts the versions that the transactions replaced or deleted, and compares each with its successor.
func (sc *scan) compareAll(ctx context.Context, end *pageread.Moment, versions []*mvcc.Version) error {
	tuples := map[pageread.TupleID]heap.Tuple{}
	for _, v := range versions {
		tuples[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = v.Tuple.Tuple
	}
	for _, v := range versions {
		old := v.Tuple.Tuple
		xid, err := end.Updater(ctx, old)
		if err != nil {
			return err
		}
		u := sc.byXID[xid]
		if u == nil || u.modified == MinRows {
			continue
		}
		u.modified++
		u.detail.Modified++
		if !pageread.HasSuccessor(v.TID, old) {
			continue
		}
		successor := pageread.TupleID{TID: old.Ctid(), Xmin: xid}
		if tuples[successor] == nil {
			if err := sc.addBlock(ctx, tuples, successor.TID.Block, u.Start); err != nil {
				return err
			}
		}
		if tuples[successor] == nil {
			continue
		}
		if err := sc.compare(ctx, u, old, tuples[successor]); err != nil {
			return err
		}
	}
	return nil
}

// addBlock adds the tuples that a block had at an LSN.
func (sc *scan) addBlock(ctx context.Context, tuples map[pageread.TupleID]heap.Tuple, block pg.BlockNumber, at pg.LSN) error {
	sc.blocksRead++
	state := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{{After: at, Until: at}} }
	past := sc.Source.Pages.Past(sc.list.Branch)
	return mvcc.ScanVersions(ctx, past, sc.file, []pg.BlockNumber{block}, state, sc.mayBeWritten, func(versions []*mvcc.Version, _ int) error {
		for _, v := range versions {
			tuples[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = v.Tuple.Tuple
		}
		return nil
	})
}

// compare adds the columns that one update changed.
func (sc *scan) compare(ctx context.Context, u *updater, old, fresh heap.Tuple) error {
	layout := sc.layouts[sc.file]
	if fresh.ColumnCount() > len(layout.Attributes) { // it has not been read, or the table has gained a column since
		var err error
		layout, err = sc.readLayout(ctx, u.End)
		if err != nil {
			return err
		}
		sc.layouts[sc.file] = layout
	}
	before, err := layout.Values(old, len(layout.Attributes))
	if err != nil {
		return err
	}
	after, err := layout.Values(fresh, len(layout.Attributes))
	if err != nil {
		return err
	}
	for i, a := range layout.Attributes {
		if a.Hidden || bytes.Equal(before[i], after[i]) { // only NULL has no bytes
			continue
		}
		column := episode.Column{Family: sc.files[sc.file].Family, Name: a.Name}
		if !slices.Contains(u.detail.Columns, column) {
			u.detail.Columns = append(u.detail.Columns, column)
		}
	}
	return nil
}

// readLayout returns the columns that the scanned table had at an LSN.
func (sc *scan) readLayout(ctx context.Context, at pg.LSN) (tabledef.Layout, error) {
	table := sc.oids[sc.file]
	scanner := tabledef.Open(ctx, datadir.CatalogSource(sc.Source.Pages.Past(sc.list.Branch)), at, sc.file.DB)
	layouts := scanner.Layouts(ctx, func(oid pg.Oid) bool { return oid == table })
	return layouts[table], scanner.Err
}

package series

import (
	"bytes"
	"context"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file tells which columns transactions changed, without a server. An update leaves its transaction's ID in the old
// tuple, with a pointer to the new one, and neither is pruned before the commit. A column has changed if its stored bytes
// differ between the two, so a TOASTed value that was written again counts. Of a large transaction, the first largeRows
// updates in each file stand for all.

const (
	// maxBlocks bounds the reads of a search to a few seconds.
	maxBlocks = 50_000
	// blocksAtOnce is how many are read before a scan checks whether it has seen enough. Small transactions need all.
	blocksAtOnce = 16
	// maxScanGap is the WAL between two commits of one scan. More may hold a mass change, whose blocks it would read.
	maxScanGap = 1 << 20
)

// updater is a transaction that updated one file.
type updater struct {
	Commit
	columns *[]string // the result for the transaction
	updates int       // that have been compared
}

// scan reads the updates that neighboring transactions made to one file.
type scan struct {
	*Stored
	file        pg.RelFileLocator
	first, last *updater
	since       pg.LSN                        // precedes their writes
	byXID       map[pg.TransactionID]*updater // also by the IDs of their subtransactions
}

// Columns implements History.
func (s *Stored) Columns(ctx context.Context, commits []Commit) ([][]string, error) {
	columns := make([][]string, len(commits))
	var scans []*scan
	latest := map[pg.RelFileLocator]*scan{}
	for i, c := range commits {
		written := s.updaters[c.End]
		for _, f := range written.Files {
			if f.Kinds&pageapi.Updates == 0 || s.tables[f.File] == nil {
				continue
			}
			u := &updater{Commit: c, columns: &columns[i]}
			sc := latest[f.File]
			// A large transaction has a scan of its own, which can end early.
			if sc == nil || c.Rows+sc.last.Rows > 0 || c.Start-sc.last.Start > maxScanGap {
				sc = &scan{Stored: s, file: f.File, first: u, since: c.First, byXID: map[pg.TransactionID]*updater{}}
				latest[f.File] = sc
				scans = append(scans, sc)
			}
			sc.last = u
			sc.since = min(sc.since, c.First)
			sc.byXID[c.XID] = u
			for _, xid := range written.Subtransactions {
				sc.byXID[xid] = u
			}
		}
	}
	for _, sc := range scans {
		if err := sc.run(ctx); err != nil {
			return nil, err
		}
	}
	return columns, nil
}

// run reads the blocks that the transactions may have written, in all states from the first commit to the last.
func (sc *scan) run(ctx context.Context) error {
	end, err := pageread.Open(ctx, sc.pages, sc.now.Branch, sc.last.Start)
	if err != nil {
		return err
	}
	changed, err := pageread.ChangedBlocks(ctx, sc.pages, end.At, sc.since, []pg.RelFileLocator{sc.file})
	if err != nil {
		return err
	}
	if changed == nil { // a transaction began before the retained history
		return ErrLimit
	}
	states := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{{After: sc.first.Start, Until: sc.last.Start}} }
	for blocks := range slices.Chunk(changed[sc.file], blocksAtOnce) {
		sc.blocksRead += len(blocks)
		if sc.blocksRead > maxBlocks {
			return ErrLimit
		}
		err := mvcc.ScanVersions(ctx, end.Past, sc.file, blocks, states, sc.mayBeWritten, func(versions []*mvcc.Version, _ int) error {
			return sc.compareAll(ctx, end, versions)
		})
		if err != nil || (sc.first == sc.last && sc.first.updates == largeRows) {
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

// compareAll compares each version that one of the transactions updated with its successor.
func (sc *scan) compareAll(ctx context.Context, end *pageread.Moment, versions []*mvcc.Version) error {
	tuples := map[pageread.TupleID]heap.Tuple{}
	for _, v := range versions {
		tuples[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = v.Tuple.Tuple
	}
	for _, v := range versions {
		old := v.Tuple.Tuple
		if !pageread.HasSuccessor(v.TID, old) {
			continue
		}
		xid, err := end.Updater(ctx, old)
		if err != nil {
			return err
		}
		u := sc.byXID[xid]
		if u == nil || u.updates == largeRows {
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
	past := sc.pages.Past(sc.now.Branch)
	return mvcc.ScanVersions(ctx, past, sc.file, []pg.BlockNumber{block}, state, sc.mayBeWritten, func(versions []*mvcc.Version, _ int) error {
		for _, v := range versions {
			tuples[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = v.Tuple.Tuple
		}
		return nil
	})
}

// compare adds the columns that one update changed.
func (sc *scan) compare(ctx context.Context, u *updater, old, fresh heap.Tuple) error {
	t := sc.tables[sc.file]
	layout, err := sc.layoutOf(ctx, t)
	if err != nil {
		return err
	}
	if fresh.ColumnCount() > len(layout.Attributes) { // the table has gained a column since
		if err := sc.openCatalog(ctx, u.End); err != nil {
			return err
		}
		t.catalog = sc.catalog
		layout, err = sc.layoutOf(ctx, t)
		if err != nil {
			return err
		}
	}
	before, err := layout.Values(old, len(layout.Attributes))
	if err != nil {
		return err
	}
	after, err := layout.Values(fresh, len(layout.Attributes))
	if err != nil {
		return err
	}
	u.updates++
	for i, a := range layout.Attributes {
		if a.Hidden || bytes.Equal(before[i], after[i]) { // only NULL has no bytes
			continue
		}
		if name := t.name + "." + a.Name; !slices.Contains(*u.columns, name) {
			*u.columns = append(*u.columns, name)
		}
	}
	return nil
}

func (s *Stored) layoutOf(ctx context.Context, t *table) (tabledef.Layout, error) {
	c := t.catalog
	if c.layouts == nil {
		scanner := tabledef.Open(ctx, datadir.CatalogSource(c.Past), c.LSN, s.database)
		layouts := scanner.Layouts(ctx, func(oid pg.Oid) bool { return oid >= pg.FirstNormalOid })
		if scanner.Err != nil {
			return tabledef.Layout{}, scanner.Err
		}
		c.layouts = layouts
	}
	return c.layouts[t.oid], nil
}

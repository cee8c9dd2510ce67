package rowtrace

import (
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file finds the rows that were inserted in an epoch, among which deleted rows may have returned. They are those with
// which the epoch's file began, unless they are copies, and those that later commits added. Reading the latter is costly,
// so it is skipped if the notes that the nodes take of each commit show no insertion into the file.

// insertions is what the nodes' notes say about insertions between Tracer.From and Until.
type insertions struct {
	unknown bool // the notes are incomplete
	files   map[pg.RelFileLocator]bool
}

func (n *insertions) mayInclude(file pg.RelFileLocator) bool { return n.unknown || n.files[file] }

// readInsertions lists the files into which commits inserted rows, once.
func (t *Tracer) readInsertions(ctx context.Context) (*insertions, error) {
	if t.insertions != nil {
		return t.insertions, nil
	}
	// WriteRates covers the small transactions, and Notable the large ones and those with DDL. Gaps are ranges without
	// notes, and a Partial note may lack writes.
	const intervals, minRows = 1, 0
	rates, err := t.Pages.WriteRates(ctx, t.Until, t.From, intervals)
	if pageapi.CodeOf(err) == pageapi.Invalid { // the node takes no notes
		t.insertions = &insertions{unknown: true}
		return t.insertions, nil
	} else if err != nil {
		return nil, err
	}
	notable, err := t.Pages.Notable(ctx, t.Until, t.From, minRows)
	if err != nil {
		return nil, err
	}
	n := &insertions{unknown: len(rates.Gaps)+len(notable.Gaps) > 0, files: map[pg.RelFileLocator]bool{}}
	for _, s := range rates.Series {
		n.files[s.File] = n.files[s.File] || s.Kinds&pageapi.Inserts != 0
	}
	for _, c := range notable.Transactions {
		n.unknown = n.unknown || c.Partial
		for _, f := range c.Files {
			n.files[f.File] = n.files[f.File] || f.Inserted > 0
		}
	}
	t.insertions = n
	return n, nil
}

// mayHaveInsertions reports whether any commit after Tracer.From may have inserted rows in the epoch.
func (e *epoch) mayHaveInsertions(ctx context.Context) (bool, error) {
	// An epoch that began later may have begun with inserted rows.
	if e.After > e.tracer.From {
		return true, nil
	}
	n, err := e.tracer.readInsertions(ctx)
	if err != nil {
		return false, err
	}
	return n.mayInclude(e.relation.File), nil
}

// indexInsertions fills an index with the rows that commits inserted, as they were at those commits.
func (e *epoch) indexInsertions(ctx context.Context, x *arrivalIndex, key []int) error {
	add := func(commit mvcc.Commit, v version) error {
		identity, err := v.identity(ctx, key)
		if err == nil && x.wants(identity) {
			x.list = append(x.list, arrival{identity, uint64(commit.End), v.TID})
			x.commits[commit.End] = commit
		}
		return err
	}
	updated := pageread.TIDSet{}
	err := e.eachInitial(ctx, func(v version) error {
		if e.tracer.searchesDuplicates && writtenByUpdate(v.Tuple) {
			updated.Add(v.TID)
		}
		return add(e.Began, v)
	})
	if err != nil {
		return err
	}
	if err := e.indexChangedInitial(ctx, x, key, updated); err != nil {
		return err
	}
	notes, err := e.tracer.readInsertions(ctx)
	if err != nil || !notes.mayInclude(e.relation.File) {
		return err
	}
	if err := e.listBlocksWithInserts(ctx); err != nil {
		return err
	}
	// The filter drops the tuples that an UPDATE wrote, and those with unwanted identities. It keeps a tuple whose
	// identity would need a TOAST fetch, and one whose key its own transaction may have changed before it committed.
	errExternal := errors.New("the value is external")
	noFetch := func(heap.ToastPointer) ([]byte, error) { return nil, errExternal }
	scan, err := e.versionScan(ctx, e.span(), func(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
		return slices.DeleteFunc(tuples, func(t mvcc.Tuple) bool {
			if writtenByUpdate(t.Tuple) {
				return true
			}
			identity, err := e.inlineVersion(t).identityWith(ctx, key, noFetch)
			rekeyed := pageread.HasSuccessor(t.TID, t.Tuple) && t.Infomask2()&heap.KeysUpdated != 0
			return err == nil && !x.wants(identity) && !rekeyed
		}), nil
	})
	if err != nil {
		return err
	}
	return scan(e.blocksWithInserts, func(v *mvcc.Version) error {
		committedInSpan := v.Born.End != 0
		leftPageBeforeCommit := v.Seen < v.Born.End // as a speculative insertion may
		if !committedInSpan || leftPageBeforeCommit {
			return nil
		}
		final, err := e.atCommit(ctx, v)
		if err != nil || final.Tuple == nil {
			return err
		}
		if err := add(v.Born, final); err != nil {
			return err
		}
		if e.tracer.searchesDuplicates && final.TID != v.TID {
			return x.addChanged(ctx, v.Born, e.version(v.Tuple, v.Born.End), final, key)
		}
		return nil
	})
}

// listBlocksWithInserts sets e.blocksWithInserts to the changed blocks that may have got new rows, once.
func (e *epoch) listBlocksWithInserts(ctx context.Context) (err error) {
	if err := e.listChangedBlocks(ctx); err != nil || e.blocksWithInserts != nil {
		return err
	}
	// listedFrom precedes the first write of the commits in question. It is 0 if the history does not reach back that
	// far.
	if e.listedFrom == 0 {
		e.blocksWithInserts = e.changedBlocks
		return nil
	}
	e.blocksWithInserts, err = e.tracer.lineage().InsertedInto(ctx, e.relation.File, e.changedBlocks, mvcc.Range{After: e.listedFrom, Until: e.Until})
	return err
}

// eachInitial calls fn for the rows that the commit which began the epoch may have inserted, as by TRUNCATE and COPY in
// one transaction. It leaves out known copies. After a renumbering, equal keys prove nothing, so it leaves out all rows,
// unless the commit is an undo, which restores old keys.
func (e *epoch) eachInitial(ctx context.Context, fn func(version) error) error {
	// Began is zero for the first epoch of a timeline.
	if e.Began.End <= e.tracer.From {
		return nil
	}
	// The zero Rebuild says that no row is a copy. Passage is that of the whole table, Inserted has the tuples that are
	// known not to be copies, and To combines the two for one tuple.
	rebuild := &pageread.Rebuild{}
	if e.previous != nil {
		var err error
		if rebuild, err = e.previous.examineRebuild(ctx); err != nil {
			return err
		}
	}
	if rebuild.Passage == rowlife.Copied && len(rebuild.Inserted) == 0 {
		return nil
	}
	if rebuild.Passage == rowlife.Renumbered && !e.tracer.isUndo(e.Began) {
		return nil
	}
	m, err := e.tracer.moment(ctx, e.After)
	if err != nil {
		return err
	}
	// A rewrite without a key is Opaque. Its rows are survivors, unless they are known to be inserted, and a survivor is
	// no duplicate. In a successor, any equal row stands for a deleted one.
	isRewrite := e.previous != nil && e.previous.relation.Oid == e.relation.Oid
	skipsOpaque := isRewrite && e.tracer.searchesDuplicates
	return m.EachVisible(ctx, e.relation.File, func(tid heap.TID, t heap.Tuple) error {
		if passage := rebuild.To(tid); passage == rowlife.Copied || (passage == rowlife.Opaque && skipsOpaque) {
			return nil
		}
		return fn(version{e, t, tid, m.LSN})
	})
}

// atCommit returns the version of an inserted row that its transaction committed, whose Tuple is nil if there is none.
func (e *epoch) atCommit(ctx context.Context, v *mvcc.Version) (version, error) {
	if !removedByOwnTransaction(v) {
		return e.version(v.Tuple, v.Born.End), nil
	}
	m, err := e.tracer.moment(ctx, v.Born.End)
	if err != nil {
		return version{}, err
	}
	last, err := m.LastVersion(ctx, e.relation.File, v.Tuple)
	return e.version(last, m.LSN), err
}

package rowtrace

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file follows rows along t_ctid, by which an updated tuple points to its next version. Most rows were never written
// again, which one read at the end of the epoch shows. The others are superseded, and their chains of versions are read
// from the history of their blocks, one window of WAL at a time.

const (
	traceRows  = 512      // are followed at once
	traceBytes = 32 << 20 // bounds the tuple versions of a window, unless it is the shortest
	minWindow  = 1 << 20  // in bytes of WAL
)

var errWindowFull = errors.New("the window has too many tuple versions")

// followUpdates advances traces to the end of the epoch, or to the deletion of their rows.
func (e *epoch) followUpdates(ctx context.Context, traces []*Trace) error {
	if len(traces) == 0 {
		return nil
	}
	open, err := e.superseded(ctx, traces)
	if err != nil {
		return err
	}
	for batch := range slices.Chunk(open, traceRows) {
		if err := e.followBatch(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// superseded returns the traces whose tuples are not visible at the end of the epoch.
//
// A tuple beyond the end of the file is superseded without a read. In the final epoch, one in an unchanged block needs no
// read either. In earlier epochs, each surviving tuple is kept in Trace.last, so that its copy can be looked up.
func (e *epoch) superseded(ctx context.Context, traces []*Trace) (open []*Trace, _ error) {
	if err := e.open(ctx); err != nil {
		return nil, err
	}
	// Reading the blocks of a few rows is cheaper than listing those that a long history changed.
	e.tracedRows += len(traces)
	if e.tracedRows > min(int(e.finalBlockCount), int((e.Until-e.After)/pg.BlockSize)) {
		if err := e.listChangedBlocks(ctx); err != nil {
			return nil, err
		}
	}
	final := e.isFinal()
	var toRead []*Trace
	var tids []heap.TID
	for _, r := range traces {
		r.last = version{epoch: e}
		if r.TID.Block >= e.finalBlockCount {
			open = append(open, r)
		} else if e.mayHaveChanged(r.TID.Block) || !final {
			toRead = append(toRead, r)
			tids = append(tids, r.TID)
		}
	}
	err := e.readTuples(ctx, e.end, tids, func(i int, v version) error {
		if r := toRead[i]; v.Tuple == nil || v.Xmin() != r.Xmin {
			open = append(open, r)
		} else if !final {
			r.last = v.clone()
		}
		return nil
	})
	return open, err
}

// followBatch reads the history in windows of WAL whose versions fit in memory. It first tries the whole epoch. A window
// that is too full is tried again at a quarter of its size, and each success doubles the next.
func (e *epoch) followBatch(ctx context.Context, traces []*Trace) error {
	window := e.Until - e.After
	for len(traces) > 0 {
		from := slices.MinFunc(traces, func(a, b *Trace) int { return cmp.Compare(a.At, b.At) }).At
		r := mvcc.Range{After: from, Until: min(from+window, e.Until)}
		err := e.followWindow(ctx, r, slices.DeleteFunc(slices.Clone(traces), func(t *Trace) bool { return t.At > r.Until }))
		if errors.Is(err, errWindowFull) {
			window = (r.Until - r.After) / 4
			continue
		}
		if err != nil || r.Until == e.Until {
			return err
		}
		window *= 2
		traces = slices.DeleteFunc(traces, func(t *Trace) bool { return !t.exists() })
	}
	return nil
}

// followWindow advances traces by the commits in a range. A version's Died is the commit that updated or deleted it.
func (e *epoch) followWindow(ctx context.Context, r mvcc.Range, traces []*Trace) error {
	versions, err := e.readChains(ctx, r, traces)
	if err != nil {
		return err
	}
	for _, t := range traces {
		v := versions[pageread.TupleID{TID: t.TID, Xmin: t.Xmin}]
		for updated(v) {
			successor := versions[successorOf(v)]
			old, next := e.version(v.Tuple, v.Died.Start), e.version(successor.Tuple, v.Died.End)
			if err := t.update(ctx, v.Died, old, next); err != nil {
				return err
			}
			v = successor
		}
		t.At = r.Until
		t.last = e.version(v.Tuple, r.Until)
		if !wasRemoved(v) {
			continue
		}
		departure := rowlife.Removed
		if pageread.MovedAway(v.Tuple.Tuple) {
			departure = rowlife.Renumbered // it lives on in another partition, under any key
			t.last.countAsInsertedBy(e.tracer.Undos.Label(v.Died).Undo)
		}
		if err := t.recordRemoval(ctx, v.Died, departure); err != nil {
			return err
		}
	}
	return nil
}

// update advances a trace by one UPDATE. If that changed no value, not even in a column that was added after the trace
// began, it is a no-op update.
func (r *Trace) update(ctx context.Context, commit mvcc.Commit, old, next version) error {
	// columns are the changed ones among those that the traced table has.
	columns, err := r.move(ctx, old, next)
	if err != nil {
		return err
	}
	if r.reinsertedByOthers && old.tracer.selects(commit.XID) { // that begins another life, and this one is in conflict already
		return nil
	}
	event := rowlife.Event{Kind: rowlife.Update, Changed: columns}
	from := 0 // the first attribute that remains to be compared
	if len(columns) > 0 {
		from = old.firstAdded()
	}
	restIsEqual, err := old.equalsIn(ctx, next, from, len(old.definition.Attributes))
	if err != nil {
		return err
	}
	if restIsEqual {
		event.HasNoOpUpdate = len(columns) == 0
		event.ChangedPerUpdate = [][]int{columns}
	}
	if observe := old.tracer.onUpdate; observe != nil {
		if err := observe(commit, old, next); err != nil {
			return err
		}
	}
	return r.record(ctx, commit, event, old, next)
}

// readChains returns all versions that the traces have in a range. Each round reads the blocks that they have reached.
//
// The head of a trace is the furthest version known so far. A round moves each head along the versions that have been
// read, and the next round reads the blocks of the heads that have left those. A chain that breaks off or loops is
// corrupt.
func (e *epoch) readChains(ctx context.Context, r mvcc.Range, traces []*Trace) (map[pageread.TupleID]*mvcc.Version, error) {
	starts, missing := pageread.TIDSet{}, map[pg.BlockNumber]bool{}
	heads := make([]pageread.TupleID, len(traces))
	for i, t := range traces {
		starts.Add(t.TID)
		missing[t.TID.Block] = true
		heads[i] = pageread.TupleID{TID: t.TID, Xmin: t.Xmin}
	}
	// A chain has only its first tuple and tuples that an UPDATE wrote.
	unrelated := func(t mvcc.Tuple) bool { return !writtenByUpdate(t.Tuple) && !starts.Has(t.TID) }
	scan, err := e.versionScan(ctx, r, withinMemory(r, unrelated))
	if err != nil {
		return nil, err
	}
	versions, read := map[pageread.TupleID]*mvcc.Version{}, map[pg.BlockNumber]bool{}
	for len(missing) > 0 {
		err := scan(slices.Sorted(maps.Keys(missing)), func(v *mvcc.Version) error {
			versions[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = v
			return nil
		})
		if err != nil {
			return nil, err
		}
		maps.Copy(read, missing)
		clear(missing)
		for i := range heads {
			for n := len(versions); n > 0 && updated(versions[heads[i]]); n-- {
				heads[i] = successorOf(versions[heads[i]])
			}
			if !read[heads[i].TID.Block] {
				missing[heads[i].TID.Block] = true
			}
		}
	}
	for i, head := range heads {
		if last := versions[head]; last == nil || updated(last) {
			return nil, pageapi.Errorf(pageapi.Corrupt, "the update chain of tuple %s of table %s breaks off at %s", traces[i].TID, e.table, head.TID)
		}
	}
	return versions, nil
}

// withinMemory returns a filter that skips some tuples, and fails with errWindowFull once the others exceed traceBytes.
func withinMemory(window mvcc.Range, skip func(mvcc.Tuple) bool) mvcc.Filter {
	const overhead = 256 // of a Version and its commit
	var size atomic.Int64
	return func(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
		tuples = slices.DeleteFunc(tuples, skip)
		for _, t := range tuples {
			if size.Add(int64(len(t.Tuple)+overhead)) > traceBytes && window.Until-window.After > minWindow {
				return nil, errWindowFull
			}
		}
		return tuples, nil
	}
}

// updated reports whether a commit has replaced a version by another in the same file.
func updated(v *mvcc.Version) bool {
	return v != nil && wasRemoved(v) && pageread.HasSuccessor(v.TID, v.Tuple.Tuple)
}

func successorOf(v *mvcc.Version) pageread.TupleID {
	return pageread.TupleID{TID: v.Ctid(), Xmin: v.Updater}
}

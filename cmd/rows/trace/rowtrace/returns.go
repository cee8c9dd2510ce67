package rowtrace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file continues the traces of deleted rows where they were inserted again. A row returns in one of two ways:
//
//   - An undo of its deletion restores it. That undo may also revert updates, so rowlife.RestoredHashes predicts the values.
//   - Any transaction inserts its key with the values that it last had, as when a table is emptied and loaded again.
//
// The candidates of a row are the later insertions with its identity. They are tried in commit order.
//
// An event's Undo is its mark if an undo wrote it, and UndoneBy has the later undos that name it. The order of a
// candidate is the end of the commit that inserted it.

// search looks for the return of one deleted row. Hashes are by column.
type search struct {
	*Trace
	hashes   []uint64                    // of its last version
	expected map[*undomark.Mark][]uint64 // those with which each undo would insert it

	candidates []arrival // in commit order
	found      version   // the candidate that is being tried
}

// deletion returns the event with which the row's life has ended so far.
func (r *Trace) deletion() *rowlife.Event {
	for i := len(r.Events) - 1; ; i-- {
		if r.Events[i].Kind == rowlife.Delete {
			return &r.Events[i]
		}
	}
}

// undosOfDeletion returns the later undos that name the last deletion. If that took back an undo, the row is deleted again
// as it was before, so the undos of the previous deletion count too.
func (r *Trace) undosOfDeletion() (undos []*undomark.Mark) {
	for _, e := range slices.Backward(r.Events) {
		if e.Kind != rowlife.Delete {
			continue
		}
		for _, undo := range e.UndoneBy {
			if undo.End > r.At && !slices.Contains(undos, undo) {
				undos = append(undos, undo)
			}
		}
		if !e.IsUndo() {
			break
		}
	}
	return undos
}

// restorers returns the undos in the epoch that may have inserted a deleted row. An undo itself updates some rows by
// deleting and inserting them.
func (e *epoch) restorers(r *Trace) (undos []*undomark.Mark) {
	deletion := r.deletion()
	if deletion.IsUndo() {
		undos = append(undos, deletion.Undo)
	}
	return slices.DeleteFunc(append(undos, r.undosOfDeletion()...), func(m *undomark.Mark) bool { return m.End < e.After || m.End > e.Until })
}

// acceptsEqual reports whether the row may return in the second way, by any insertion with equal values. Without a key
// it may only with FollowKeylessReinsert, unless an undo deleted it. With one, it may if the caller has set
// FollowReinsert, or if the trace continues a selected change and it was no undo that deleted the row.
// FollowKeylessReinsert is set for rows that the undo would delete. Among the lives of selected changes, FollowReinsert
// is set only for the rows that those deleted.
func (r *Trace) acceptsEqual() bool {
	if len(r.last.table.Key) == 0 {
		return r.FollowKeylessReinsert && !r.deletion().IsUndo()
	}
	return r.FollowReinsert || (r.last.tracer.continuesSelected() && !r.deletion().IsUndo())
}

// findReturns moves the traces of the deleted rows that return in the epoch, and returns those.
func (e *epoch) findReturns(ctx context.Context, absent []*Trace) (returned []*Trace, _ error) {
	byOrigin := map[*epoch][]*Trace{}
	for _, r := range absent {
		// The key of a RowRenumbered row has got another meaning since its deletion, so it cannot be looked up.
		if r.Fate != RowRenumbered && (r.acceptsEqual() || len(e.restorers(r)) > 0) {
			byOrigin[r.last.epoch] = append(byOrigin[r.last.epoch], r)
		}
	}
	if len(byOrigin) == 0 {
		return nil, nil
	}
	if possible, err := e.mayHaveInsertions(ctx); err != nil || !possible {
		return nil, err
	}
	for origin, traces := range byOrigin {
		if err := e.searchReturns(ctx, origin, traces); err != nil {
			return nil, err
		}
		for _, r := range traces {
			if r.exists() {
				returned = append(returned, r)
			}
		}
	}
	return returned, nil
}

// searchReturns is findReturns for the rows that were deleted in the epoch origin. It computes the identities under which
// they may return, indexes this epoch's insertions with those, and tries each row's candidates.
func (e *epoch) searchReturns(ctx context.Context, origin *epoch, traces []*Trace) error {
	if err := errors.Join(origin.describe(ctx), e.describe(ctx)); err != nil {
		return err
	}
	key := origin.identifyingColumns(e)
	searches, err := e.startSearches(ctx, traces)
	if err != nil {
		return err
	}
	wanted := map[uint64]bool{}
	for _, s := range searches {
		wanted[combine(s.hashes, key)] = true
		for _, hashes := range s.expected {
			wanted[combine(hashes, key)] = true
		}
	}
	index, err := e.inserted[fmt.Sprint(key)].cover(wanted, func(x *arrivalIndex) error { return e.indexInsertions(ctx, x, key) })
	if err != nil {
		return err
	}
	e.inserted[fmt.Sprint(key)] = index
	for _, s := range searches {
		s.listCandidates(index, key, origin.sharesKey(e))
	}
	return e.tryCandidates(ctx, searches, index, origin.commonColumns(e))
}

// tryCandidates reads the next candidate of each search, until all have ended. A key that is reused often gives many
// searches the same candidates, so those that are known to differ in the compared columns are not read again.
func (e *epoch) tryCandidates(ctx context.Context, searches []*search, index *arrivalIndex, compared []int) error {
	contents := map[arrival]uint64{}
	for {
		var found []*version
		searches = slices.DeleteFunc(searches, func(s *search) bool { return s.exists() || !s.skipDifferent(contents, compared) })
		if len(searches) == 0 {
			return nil
		}
		for _, s := range searches {
			s.found = version{epoch: e, TID: s.candidates[0].tid, at: pg.LSN(s.candidates[0].order)}
			found = append(found, &s.found)
		}
		if err := load(ctx, found); err != nil {
			return err
		}
		for _, s := range searches {
			hashes, err := s.found.hashes(ctx)
			if err != nil {
				return err
			}
			commit := index.commits[s.found.at]
			if !e.tracer.isUndo(commit) {
				contents[s.candidates[0]] = combine(hashes, compared)
			}
			changed := index.changed[s.candidates[0]]
			s.candidates = s.candidates[1:]
			if changed {
				err = s.acceptChanged(ctx, commit)
			} else {
				err = s.try(ctx, commit, hashes)
			}
			if err != nil {
				return err
			}
		}
	}
}

// skipDifferent drops the leading candidates that are known to differ from the row, and reports whether one remains.
// contents has a hash of the compared columns for the candidates that have been read, except those of undos.
func (s *search) skipDifferent(contents map[arrival]uint64, compared []int) bool {
	own := combine(s.hashes, compared)
	for ; len(s.candidates) > 0; s.candidates = s.candidates[1:] {
		if content, read := contents[s.candidates[0]]; !read || content == own {
			return true
		}
	}
	return false
}

// startSearches reads the last version of each row, and predicts how each undo would restore it.
func (e *epoch) startSearches(ctx context.Context, traces []*Trace) (searches []*search, _ error) {
	var versions []*version
	for _, r := range traces {
		versions = append(versions, &r.last)
	}
	if err := load(ctx, versions); err != nil {
		return nil, err
	}
	for _, r := range traces {
		hashes, err := r.last.hashes(ctx)
		if err != nil {
			return nil, err
		}
		s := &search{Trace: r, hashes: hashes, expected: map[*undomark.Mark][]uint64{}}
		deletion := r.deletion()
		for _, undo := range e.restorers(r) {
			life := r.Events
			if undo == deletion.Undo {
				life = life[:len(life)-1]
			}
			// The result is nil if the undo also reverts the row's insertion.
			if expected := rowlife.RestoredHashes(life, deletion.OldHashes, undo); expected != nil {
				s.expected[undo] = expected
			}
		}
		searches = append(searches, s)
	}
	return searches, nil
}

// listCandidates lists the first tuple that an undo inserted with the expected identity, and any later one with the key.
func (s *search) listCandidates(index *arrivalIndex, key []int, keyed bool) {
	for _, undo := range slices.SortedFunc(maps.Keys(s.expected), func(a, b *undomark.Mark) int { return cmp.Compare(a.End, b.End) }) {
		list := index.from(combine(s.expected[undo], key), uint64(undo.End))
		if len(list) == 0 || list[0].order != uint64(undo.End) {
			continue
		}
		if a, ok := index.take(list, keyed || s.overlapsLaterLife()); ok {
			s.candidates = append(s.candidates, a)
			break
		}
	}
	if !s.acceptsEqual() {
		return
	}
	later := index.from(combine(s.hashes, key), uint64(s.At))
	if !keyed {
		if s.FollowKeylessReinsert && len(s.candidates) == 0 {
			s.takeEqual(index, later)
		}
		return
	}
	if len(s.candidates) == 0 {
		s.candidates = later // without a copy for each search
		return
	}
	s.candidates = append(s.candidates, later...)
	slices.SortStableFunc(s.candidates, func(a, b arrival) int { return cmp.Compare(a.order, b.order) })
}

// overlapsLaterLife reports whether a selected transaction has deleted the row after it returned. That deletion has a trace
// of its own. Without a key this one must not use up the restored tuple, or the other would have the row restored again.
func (s *search) overlapsLaterLife() bool {
	return slices.ContainsFunc(s.Events, func(e rowlife.Event) bool {
		return e.Kind == rowlife.Delete && !e.Selected && s.last.tracer.selects(e.XID)
	})
}

// takeEqual makes a candidate of the first of some equal rows without a key that no other trace has taken. The rows of
// undos and of selected transactions belong to other lives.
func (s *search) takeEqual(index *arrivalIndex, equal []arrival) {
	if len(equal) == 0 {
		return
	}
	t := s.last.tracer
	first := equal[0]
	equal = index.from(first.identity, max(first.order, index.resume[first]))
	for ; len(equal) > 0; equal = index.from(first.identity, equal[0].order+1) {
		index.resume[first] = equal[0].order
		commit := index.commits[pg.LSN(equal[0].order)]
		if t.selects(commit.XID) || t.isUndo(commit) {
			continue
		}
		const keyed = false
		if a, ok := index.take(equal, keyed); ok {
			s.candidates = []arrival{a}
			return
		}
	}
}

// try continues the trace in the version that was found, if that is its row. What selected transactions inserted has a
// life of its own, which only the trace of a row that they deleted may join. No trace joins it in PairedTrees,
// where the caller has matched the deleted rows with the inserted ones.
func (s *search) try(ctx context.Context, commit mvcc.Commit, hashes []uint64) error {
	t := s.found.tracer
	if t.selects(commit.XID) && (!s.FollowReinsert || slices.Contains(t.PairedTrees, t.tree)) {
		return nil
	}
	if undo := t.Undos.Label(commit).Undo; s.expected[undo] != nil {
		return s.acceptRestored(ctx, commit, undo, hashes)
	}
	return s.tryEqual(ctx, commit)
}

// acceptRestored takes the version that an undo of the deletion inserted. If that has other values than expected, the undo
// may have added differences back or reverted earlier transactions too, and the trace continues in doubt.
func (s *search) acceptRestored(ctx context.Context, commit mvcc.Commit, undo *undomark.Mark, hashes []uint64) error {
	differing := func(other []uint64) []int {
		return slices.DeleteFunc(s.last.commonColumns(s.found.epoch), func(i int) bool { return hashes[i] == other[i] })
	}
	deletion := s.deletion()
	unexpected := slices.DeleteFunc(differing(s.expected[undo]), s.last.generated)
	link := rowlife.Decide(rowlife.Removed, len(unexpected) == 0)
	event := rowlife.Event{Kind: rowlife.Insert, Changed: differing(deletion.OldHashes), IdentityUnknown: !link.Continues()}
	if err := s.resume(ctx, commit); err != nil {
		return err
	}
	if undo != deletion.Undo {
		return s.record(ctx, commit, event, absentVersion, s.found)
	}
	// The undo itself deleted the row, which is how it updates some.
	event.Kind = rowlife.Update
	s.Events = s.Events[:len(s.Events)-1]
	return s.record(ctx, commit, event, s.last, s.found)
}

// tryEqual takes the version that was found if it equals the deleted one. There are three cases:
//
//   - A column that can be compared differs. It is another row.
//   - All stored values are equal. It is the same row, also if its way led through a dump or another table.
//   - They differ in a column that was added, dropped or given another type. The trace continues in doubt, unless the
//     selected transactions deleted the row: the undo compares those itself, as text.
func (s *search) tryEqual(ctx context.Context, commit mvcc.Commit) error {
	columns, err := s.last.differences(ctx, s.found)
	if err != nil {
		return err
	}
	if !rowlife.Decide(rowlife.Removed, len(columns) == 0).Continues() {
		return nil
	}
	proven, err := s.last.equalsReinserted(ctx, s.found)
	if err != nil {
		return err
	}
	// An unproven return never counts as RowBack. A row that others reinserted is in conflict, so its trace ignores
	// later selected updates. With TrustKeys, the user vouches that a key always means the same row.
	s.returnUnproven = s.returnUnproven || !proven
	s.reinsertedByOthers = !s.FollowReinsert
	equal := proven || s.found.tracer.TrustKeys
	deletion := s.deletion()
	// departure is how the row disappeared. An equal row clears the doubt about that, unless keys were reassigned.
	if rowlife.Decide(s.departure, equal).Continues() {
		deletion.IdentityUnknown = false
	}
	event := rowlife.Event{Kind: rowlife.Insert, IdentityUnknown: !equal && !deletion.Selected}
	if err := s.resume(ctx, commit); err != nil {
		return err
	}
	return s.record(ctx, commit, event, absentVersion, s.found)
}

// resume makes the version that was found the last of the trace.
func (s *search) resume(ctx context.Context, commit mvcc.Commit) error {
	t := s.found.tracer
	if _, err := s.move(ctx, s.last, s.found); err != nil {
		return err
	}
	// If an undo inserted the version, it is now accounted for (unrecognized.go), unless the lookup may confuse rows.
	if s.last.distinguishes(s.found.epoch) {
		s.found.countAsInsertedBy(t.Undos.Label(commit).Undo)
	}
	s.MayContinueAsInsert = s.MayContinueAsInsert || t.selects(commit.XID)
	return nil
}

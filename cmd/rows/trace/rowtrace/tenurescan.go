package rowtrace

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file collects the holders of a referenced key: the versions that have had each of its values. The search runs from
// Tracer.From through KeySearch.Last, and the current holder is the one at Tracer.Until. A leaf is a table or partition
// that stores rows of the referenced table.
//
// A key can pass to another row only in a block that changed, so the other blocks are not read. PostgreSQL sets
// HEAP_KEYS_UPDATED in a tuple that is deleted or whose key is updated, which marks the versions that gave up their keys.

// readTimelines reads the epochs of each leaf, and leaves out the leaves in which nothing has happened. It also sets:
//
//   - s.bitwiseColumns, the columns of the key that can be compared by their bytes in all epochs. A holder's key is a hash of
//     these.
//   - s.untraceable, the leaves with a rebuild through which rows cannot be followed.
//   - s.detached, the leaves that have been detached.
func (s *keySearch) readTimelines(ctx context.Context) error {
	s.untraceable = map[*rowchange.Table]bool{}
	s.detached = map[*rowchange.Table]bool{}
	s.timelines = make([]epochs, len(s.leaves))
	var first *epoch
	for i, leaf := range s.leaves {
		epochs, err := s.timeline(ctx, leaf.Table, leaf.existsAt)
		if err != nil {
			return err
		}
		s.detached[leaf.Table] = leaf.detached
		for _, e := range epochs {
			if err := e.listChangedBlocks(ctx); err != nil {
				return err
			}
			// Attaching or detaching a partition moves keys without a write.
			if e.spansTimeline() && len(e.changedBlocks) == 0 && !leaf.attachedLater && !leaf.detached {
				continue
			}
			if err := e.describe(ctx); err != nil {
				return err
			}
			if first == nil {
				first = e
				s.bitwiseColumns = slices.Clone(leaf.Key)
			}
			s.bitwiseColumns = slices.DeleteFunc(s.bitwiseColumns, func(i int) bool { return !first.comparable(e, i) || !e.attributes[i].Bitwise() })
			s.timelines[i] = append(s.timelines[i], e)
			if e.isFinal() {
				continue
			}
			rebuild, err := e.examineRebuild(ctx)
			if err != nil {
				return err
			}
			s.untraceable[leaf.Table] = s.untraceable[leaf.Table] || rebuild.Passage.Doubtful()
		}
	}
	return nil
}

// spansTimeline reports whether the epoch is the whole timeline.
func (e *epoch) spansTimeline() bool {
	return e.After <= e.tracer.From && e.isFinal()
}

// readCurrent finds the rows at Until that may have taken their keys since From.
func (s *keySearch) readCurrent(ctx context.Context) error {
	for i, leaf := range s.leaves {
		e := s.timelines[i].at(s.Until.LSN)
		if e == nil || leaf.detached {
			continue
		}
		if err := s.scan(ctx, e, e.Until, leaf.attachedLater, func(h holder) { s.finalHolders[h.key] = h.tupleAt }); err != nil {
			return err
		}
	}
	return nil
}

// readHolders adds the holders of an epoch, within the search: the rows at its end, those at Tracer.From, and the
// versions that gave up their keys in between.
func (s *keySearch) readHolders(ctx context.Context, e *epoch) error {
	window := mvcc.Range{After: e.span().After, Until: min(e.Until, s.Last)}
	if window.After > window.Until {
		return nil
	}
	add := func(h holder) { s.holders = append(s.holders, h) }
	if err := s.scan(ctx, e, window.Until, s.detached[e.table], add); err != nil || window.After == window.Until {
		return err
	}
	if window.After == s.From {
		if err := s.scan(ctx, e, s.From, s.detached[e.table], add); err != nil {
			return err
		}
	}
	// A transaction may update a row several times, and give up its key with a version that only it has seen.
	// The holder is then the version from before that transaction, which the second scan finds.
	released := map[uint64][]mvcc.Commit{}
	err := s.scanVersions(ctx, e, window, gaveUpKey, func(v *mvcc.Version, h holder) {
		if removedByOwnTransaction(v) {
			released[h.key] = append(released[h.key], v.Died)
		} else {
			add(h)
		}
	})
	if err != nil || len(released) == 0 {
		return err
	}
	anyTuple := func(mvcc.Tuple) bool { return true }
	return s.scanVersions(ctx, e, window, anyTuple, func(v *mvcc.Version, h holder) {
		if !removedByOwnTransaction(v) && slices.Contains(released[h.key], v.Died) {
			add(h)
		}
	})
}

func gaveUpKey(t mvcc.Tuple) bool { return t.Infomask2()&heap.KeysUpdated != 0 }

// scanVersions passes on the wanted versions that were removed in a range, and whose tuples match.
func (s *keySearch) scanVersions(ctx context.Context, e *epoch, r mvcc.Range, matches func(mvcc.Tuple) bool, fn func(*mvcc.Version, holder)) error {
	scan, err := e.versionScan(ctx, r, func(tuples []mvcc.Tuple) ([]mvcc.Tuple, error) {
		return slices.DeleteFunc(tuples, func(t mvcc.Tuple) bool {
			return !matches(t) || !s.wants(ctx, e.inlineVersion(t))
		}), nil
	})
	if err != nil {
		return err
	}
	return scan(e.changedBlocks, func(v *mvcc.Version) error {
		if !wasRemoved(v) {
			return nil
		}
		h, err := s.holderOf(ctx, e.version(v.Tuple, v.Died.Start))
		fn(v, h)
		return err
	})
}

// scan passes on the wanted rows at an LSN. It skips the blocks that never change, unless whole is set or the epoch is
// only a part of the timeline.
func (s *keySearch) scan(ctx context.Context, e *epoch, at pg.LSN, whole bool, fn func(holder)) error {
	m, err := s.moment(ctx, at)
	if err != nil {
		return err
	}
	size, err := m.Past.Blocks(ctx, pg.RelFork{RelFileLocator: e.relation.File}, at)
	if err != nil {
		return err
	}
	truncated := pageread.BlockRange(e.finalBlockCount, size) // by VACUUM
	blocks := slices.Concat(pageread.Below(e.changedBlocks, min(size, e.finalBlockCount)), truncated)
	if whole || !e.spansTimeline() {
		blocks = pageread.BlockRange(0, size)
	}
	return m.EachTuple(ctx, e.relation.File, blocks, func(tid heap.TID, t heap.Tuple) error {
		v := version{e, t, tid, at}
		if visible, err := m.Visible(ctx, t); err != nil || !visible || !s.wants(ctx, v) {
			return err
		}
		h, err := s.holderOf(ctx, v)
		fn(h)
		return err
	})
}

func (s *keySearch) holderOf(ctx context.Context, v version) (holder, error) {
	key, err := v.identity(ctx, s.bitwiseColumns)
	return holder{key: key, until: v.at, tupleAt: tupleAt{v.epoch, pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}}}, err
}

// wants reports whether a row's key has no NULL, and no unwanted value among those that need no server to print.
func (s *keySearch) wants(ctx context.Context, v version) bool {
	values, err := v.values(ctx)
	if err != nil { // it is reported if the tuple has committed
		return true
	}
	for _, i := range v.table.Key {
		a := v.attributes[i]
		if values[i] == nil {
			return false
		}
		// A nil Wanted wants all. Unless a type is Bitwise, equal values may have different texts. External means
		// TOASTed.
		if s.Wanted == nil || !a.Bitwise() || !a.Printable() || a.External(values[i]) {
			continue
		}
		if content, err := a.Content(values[i], nil); err == nil && !s.Wanted(a.Canonical(content)) {
			return false
		}
	}
	return true
}

package mvcc

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Snapshot is the status of all transactions at one LSN, as a session that starts there sees it. It caches SLRU pages,
// so its fields must not change after its first use, and it is not safe for concurrent use.
type Snapshot struct {
	Pages Pages
	LSN   pg.LSN
	Major pg.Major // determines the format of pg_multixact
	// Counters are those at LSN. If nil, Committed may fail with ErrAbsent for a transaction that has not begun.
	Counters *pg.CheckPoint
	// Known, unless nil, maps transactions to an LSN by which they have committed. Committed adds to it. Snapshots of
	// one lineage can share it to save reads.
	Known map[pg.TransactionID]pg.LSN

	slru map[[2]uint32]pg.Page
}

func (s *Snapshot) slruPage(ctx context.Context, slru pg.SLRU, number uint32) (pg.Page, error) {
	const maxCached = 2048
	id := [2]uint32{uint32(slru), number}
	if page, ok := s.slru[id]; ok {
		return page, nil
	}
	key, page := pg.SLRUPage(slru, number), make(pg.Page, pg.BlockSize)
	if err := s.Pages.ReadBlocks(ctx, key.RelFork, key.Block, s.LSN, page); err != nil {
		return nil, fmt.Errorf("could not read page %d of %s at %s: %w", number, slru, s.LSN, err)
	}
	if s.slru == nil || len(s.slru) >= maxCached {
		s.slru = map[[2]uint32]pg.Page{}
	}
	s.slru[id] = page
	return page, nil
}

// Committed reports whether a transaction or subtransaction has committed (TransactionIdDidCommit). It needs no
// pg_subtrans, because redo of a commit record marks all its subtransactions at once.
func (s *Snapshot) Committed(ctx context.Context, xid pg.TransactionID) (bool, error) {
	if by, ok := s.Known[xid]; ok && by <= s.LSN || xid < pg.FirstNormalXID {
		return xid != 0, nil
	}
	if s.Counters != nil && !Precedes(xid, s.Counters.NextXID.XID()) {
		return false, nil
	}
	page, err := s.slruPage(ctx, pg.Xact, xid/pg.XactsPerPage)
	committed := err == nil && heap.StatusOf(page, xid) == heap.Committed
	if committed && s.Known != nil {
		s.Known[xid] = s.LSN
	}
	return committed, err
}

// Inserted reports whether the insertion of a tuple has committed.
func (s *Snapshot) Inserted(ctx context.Context, t heap.Tuple) (bool, error) {
	return t.Inserted(func(xid pg.TransactionID) (bool, error) { return s.Committed(ctx, xid) })
}

// Visible reports whether a tuple is visible (HeapTupleSatisfiesMVCC). Hint bits are trusted, so the tuple must not
// have been read at a later LSN.
func (s *Snapshot) Visible(ctx context.Context, t heap.Tuple) (bool, error) {
	if inserted, err := s.Inserted(ctx, t); err != nil || !inserted {
		return false, err
	}
	xid, err := s.Updater(ctx, t)
	if err != nil || xid != 0 && t.Infomask()&(heap.XmaxCommitted|heap.XmaxIsMulti) == heap.XmaxCommitted {
		return false, err
	}
	deleted, err := s.Committed(ctx, xid)
	return err == nil && !deleted, err
}

// Updater returns the transaction that deleted or updated a tuple, whether or not it committed, or 0 if the tuple was
// at most locked (HeapTupleHeaderGetUpdateXid).
func (s *Snapshot) Updater(ctx context.Context, t heap.Tuple) (pg.TransactionID, error) {
	switch mask := t.Infomask(); {
	case mask&heap.XmaxInvalid != 0, t.LockedOnly():
		return 0, nil
	case mask&heap.XmaxIsMulti != 0:
		return s.multiUpdater(ctx, t.Xmax())
	}
	return t.Xmax(), nil
}

// multiUpdater returns the one member of a multixact that is not a locker (MultiXactIdGetUpdateXid).
func (s *Snapshot) multiUpdater(ctx context.Context, multi pg.MultiXactID) (pg.TransactionID, error) {
	const firstUpdateStatus = 4 // MultiXactStatusNoKeyUpdate
	perPage, size := s.Major.MultiXactOffsetsPerPage(), s.Major.MultiXactOffsetSize()
	page, err := s.slruPage(ctx, pg.MultiXactOffsets, multi/perPage)
	if err != nil {
		return 0, err
	}
	// The updater must exist, so the next multixact's offset only guards against damage. It is 0 here if it is not yet
	// assigned or on the next page. No multixact begins at offset 0, which may therefore be unused.
	var entries [16]byte
	copy(entries[:], page[int(multi%perPage)*size:])
	mask := uint64(math.MaxUint64) >> (64 - 8*size)
	first, end := le.Uint64(entries[:])&mask, le.Uint64(entries[size:])&mask
	for offset := first; first != 0 && (end == 0 || offset != end); offset = (offset + 1) & mask {
		if page, err = s.slruPage(ctx, pg.MultiXactMembers, uint32(offset/pg.MembersPerPage)); err != nil {
			return 0, err
		}
		group, i := page[offset%pg.MembersPerPage/pg.MembersPerGroup*pg.MemberGroupSize:], offset%pg.MembersPerGroup
		if xid := le.Uint32(group[pg.MembersPerGroup+4*i:]); xid != 0 && group[i] >= firstUpdateStatus {
			return xid, nil
		} else if xid == 0 && offset != 0 {
			break
		}
	}
	return 0, fmt.Errorf("multixact %d is %w at %s: it has no updater", multi, ErrDamaged, s.LSN)
}

// Fetch follows the HOT chain that an index entry points to, and returns its visible tuple (heap_hot_search_buffer).
// The result is zero if there is none.
func (s *Snapshot) Fetch(ctx context.Context, file pg.RelFileLocator, tid heap.TID) (Tuple, error) {
	page := make(pg.Page, pg.BlockSize)
	err := s.Pages.ReadBlocks(ctx, pg.RelFork{RelFileLocator: file}, tid.Block, s.LSN, page)
	if err = cmp.Or(err, CheckPage(page, file, tid.Block, s.LSN)); err != nil {
		return Tuple{}, err
	}
	if tid.Item > 0 && int(tid.Item) <= page.ItemCount() && page.Item(tid.Item).Flags() == pg.LPRedirect {
		tid.Item = pg.OffsetNumber(page.Item(tid.Item).Offset())
	}
	var updater pg.TransactionID
	for range page.ItemCount() {
		t, err := TupleAt(page, tid)
		if t == nil || updater != 0 && t.Xmin() != updater { // another row has reused the line pointer
			return Tuple{}, err
		}
		if visible, err := s.Visible(ctx, t); err != nil || visible {
			return Tuple{t, tid, page.Item(tid.Item).Offset()}, err
		}
		if updater, err = s.Updater(ctx, t); updater == 0 || t.Infomask2()&heap.HotUpdated == 0 {
			return Tuple{}, err
		}
		tid.Item = t.Ctid().Item
	}
	return Tuple{}, nil
}

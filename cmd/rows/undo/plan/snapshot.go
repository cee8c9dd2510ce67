package plan

import (
	"cmp"
	"context"
	"slices"
	"sort"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file tells from the xmin of a row whether another transaction wrote it after a position. IDs are not in the order
// of commits, so that takes the set of transactions which had ended there, as pg_xact had it.

// Snapshot has the 64-bit IDs of the transactions that do not count as newer than a position.
type Snapshot struct {
	Base int64            // the oldest ID whose status was kept; all before it had ended
	Seen sqlscript.Ranges // from Base on: those that had ended, and the selected ones
}

// SnapshotAt reads the snapshot of a position.
func (p *Plan) SnapshotAt(ctx context.Context, lsn pg.LSN) (*Snapshot, error) {
	return p.snapshotWith(ctx, lsn, p.Outline.Set.Transactions)
}

// SnapshotBeforeOtherWork reads the snapshot before the first transaction, and adds the undos since then. Those write
// no new rows, but only restore old ones.
func (p *Plan) SnapshotBeforeOtherWork(ctx context.Context) (*Snapshot, error) {
	o := p.Outline
	var xids []pg.TransactionID
	for _, mark := range o.Undos.All {
		xids = append(xids, mark.XID)
	}
	if len(xids) == 0 {
		return p.SnapshotAt(ctx, o.Set.First().Start)
	}
	undos, err := o.Source.Select(ctx, rowchange.Selection{Branch: o.Now.Branch, XIDs: xids})
	if err != nil {
		return nil, err
	}
	return p.snapshotWith(ctx, o.Set.First().Start, slices.Concat(o.Set.Transactions, undos.Transactions))
}

// snapshotWith reads the snapshot of a position, and adds those of some transactions that committed later. Their IDs are
// widened to 64 bits by their distance from Base.
func (p *Plan) snapshotWith(ctx context.Context, lsn pg.LSN, added []*rowchange.Transaction) (*Snapshot, error) {
	m, err := pageread.Open(ctx, p.Outline.Source.Pages, p.Outline.Now.Branch, lsn)
	if err != nil {
		return nil, err
	}
	s := &Snapshot{}
	if s.Base, err = m.EachEnded(ctx, s.Seen.AddRange); err != nil {
		return nil, err
	}
	for _, t := range added {
		for _, xid := range append([]pg.TransactionID{t.XID}, t.Subtransactions...) {
			if t.End > lsn {
				s.Seen.Add(s.Base + int64(xid-pg.TransactionID(s.Base)))
			}
		}
	}
	slices.SortFunc(s.Seen, func(a, b [2]int64) int { return cmp.Compare(a[0], b[0]) })
	return s, nil
}

// lacks reports whether a committed xmin may be newer than the snapshot: it is a normal ID, not before Base, and in
// none of the half-open ranges of Seen.
func (s *Snapshot) lacks(xmin pg.TransactionID) bool {
	if xmin < pg.FirstNormalXID {
		return false
	}
	full := s.Base + int64(int32(xmin-pg.TransactionID(s.Base)))
	i := sort.Search(len(s.Seen), func(i int) bool { return s.Seen[i][1] > full })
	return full >= s.Base && (i == len(s.Seen) || s.Seen[i][0] > full)
}

package plan

import (
	"cmp"
	"context"
	"slices"
	"sort"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file detects the rows that were written after a position.

// Snapshot has the 64-bit IDs of the selected transactions, and of those from base on that had ended at a position.
type Snapshot struct {
	Base int64
	Seen sqlscript.Ranges
}

func (p *Plan) SnapshotAt(ctx context.Context, lsn pg.LSN) (*Snapshot, error) {
	m, err := pageread.Open(ctx, p.Outline.Source.Pages, p.Outline.Now.Branch, lsn)
	if err != nil {
		return nil, err
	}
	s := &Snapshot{}
	if s.Base, err = m.EachEnded(ctx, s.Seen.AddRange); err != nil {
		return nil, err
	}
	for _, t := range p.Outline.Set.Transactions {
		for _, xid := range append([]pg.TransactionID{t.XID}, t.Subtransactions...) {
			if t.End > lsn {
				s.Seen.Add(s.Base + int64(xid-pg.TransactionID(s.Base)))
			}
		}
	}
	slices.SortFunc(s.Seen, func(a, b [2]int64) int { return cmp.Compare(a[0], b[0]) })
	return s, nil
}

// lacks reports whether a committed xmin may be newer than the snapshot.
func (s *Snapshot) lacks(xmin pg.TransactionID) bool {
	full := s.Base + int64(int32(xmin-pg.TransactionID(s.Base)))
	i := sort.Search(len(s.Seen), func(i int) bool { return s.Seen[i][1] > full })
	return full >= s.Base && (i == len(s.Seen) || s.Seen[i][0] > full)
}

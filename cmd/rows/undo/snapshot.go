package undo

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sort"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// This file detects the rows that were written after a position.

// snapshot has the 64-bit IDs of the selected transactions, and of those from base on that had ended at a position.
type snapshot struct {
	base int64
	seen sqlscript.Ranges
}

func (p *Plan) snapshotAt(ctx context.Context, lsn pg.LSN) (*snapshot, error) {
	m, err := pageread.Open(ctx, p.Source.Pages, p.Now.Branch, lsn)
	if err != nil {
		return nil, err
	}
	s := &snapshot{}
	if s.base, err = m.EachEnded(ctx, s.seen.AddRange); err != nil {
		return nil, err
	}
	for _, t := range p.Set.Transactions {
		for _, xid := range append([]pg.TransactionID{t.XID}, t.Subtransactions...) {
			if t.End > lsn {
				s.seen.Add(s.base + int64(xid-pg.TransactionID(s.base)))
			}
		}
	}
	slices.SortFunc(s.seen, func(a, b [2]int64) int { return cmp.Compare(a[0], b[0]) })
	return s, nil
}

// members is a subquery for the IDs of the selected transactions and their subtransactions.
func (p *Plan) members() string {
	var xids []string
	for _, t := range p.Set.Transactions {
		for _, xid := range append(slices.Clone(t.Subtransactions), t.XID) {
			xids = append(xids, fmt.Sprint(xid))
		}
	}
	return "(SELECT pg_catalog.unnest('{" + commas(xids...) + "}'::pg_catalog.xid[]))"
}

// lacks reports whether a committed xmin may be newer than the snapshot.
func (s *snapshot) lacks(xmin pg.TransactionID) bool {
	full := s.base + int64(int32(xmin-pg.TransactionID(s.base)))
	i := sort.Search(len(s.seen), func(i int) bool { return s.seen[i][1] > full })
	return full >= s.base && (i == len(s.seen) || s.seen[i][0] > full)
}

// precedes tests whether an xmin is that of another transaction, which committed after the snapshot.
func (s *snapshot) precedes(xmin string) string {
	full := fmt.Sprintf("(((%s::pg_catalog.text::bigint - %d) & %d) + %[2]d)", xmin, s.base, int64(math.MaxUint32))
	return fmt.Sprintf(`(CASE WHEN %s < (SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text::bigint) AND NOT %s
    THEN coalesce(pg_catalog.pg_xact_status(%[1]s::pg_catalog.text::pg_catalog.xid8) = 'committed', true) END)`, full, s.seen.Has(full))
}

// lacksCommitBefore tests whether a transaction with an ID below a bound has committed after the snapshot.
func (s *snapshot) lacksCommitBefore(bound string) string {
	var gaps string
	from := s.base
	for _, r := range s.seen {
		gaps += fmt.Sprintf("(%d, %d), ", from, r[0])
		from = r[1]
	}
	return fmt.Sprintf("EXISTS (SELECT FROM (VALUES %s(%d, %s)) g (a, b), pg_catalog.generate_series(a::bigint, least(b, %[3]s)::bigint - 1) x WHERE %s)",
		gaps, from, bound, s.precedes("x"))
}

// readSnapshots reads those that the steps need.
func (p *Program) readSnapshots(ctx context.Context) (err error) {
	if p.atNow, err = p.snapshotAt(ctx, p.Now.LSN); err != nil {
		return err
	}
	reusesKeys := func(s *step) bool {
		return slices.ContainsFunc(s.foreignKeys, func(k *constraint) bool { return s.addsKeys(k.parent) && s.removesKeys(k.parent) })
	}
	if p.atStart == nil && slices.ContainsFunc(p.steps, reusesKeys) {
		p.atStart, err = p.snapshotAt(ctx, p.Set.First().Start)
	}
	return err
}

package apply

import (
	"context"
	"fmt"
	"math"
	"slices"

	"everpage/cmd/rows/undo/plan"
	"everpage/wal/pg"
)

// This file tests in SQL whether a row was written after a position of the history, by comparing its xmin with the
// transactions that had ended there.

// snapshot adds the tests in SQL to plan.Snapshot. Its IDs have 64 bits. All below Base had ended at its position. Seen
// has the ranges of the later ones that had ended, or that are being undone.
type snapshot plan.Snapshot

func (p *Program) snapshotAt(ctx context.Context, lsn pg.LSN) (*snapshot, error) {
	s, err := p.plan.SnapshotAt(ctx, lsn)
	return (*snapshot)(s), err
}

// readSnapshots sets historyEnd. It sets beforeTransactions if referenced keys may pass from one row to another, because
// newerChildren then needs it, and beforeOtherWork if rejectDuplicates does.
func (p *Program) readSnapshots(ctx context.Context) (err error) {
	if p.historyEnd, err = p.snapshotAt(ctx, p.plan.Outline.Now.LSN); err != nil {
		return err
	}
	if slices.ContainsFunc(p.steps, (*step).mayMakeDuplicates) {
		before, err := p.plan.SnapshotBeforeOtherWork(ctx)
		if err != nil {
			return err
		}
		p.beforeOtherWork = (*snapshot)(before)
	}
	reusesKeys := func(s *step) bool {
		return slices.ContainsFunc(s.foreignKeys, s.keysMayChangeHands)
	}
	// The plan supplies beforeTransactions unless it has only one transaction.
	if p.beforeTransactions == nil && slices.ContainsFunc(p.steps, reusesKeys) {
		p.beforeTransactions, err = p.snapshotAt(ctx, p.plan.Outline.Set.First().Start)
	}
	return err
}

// undoneXIDs is a subquery for the IDs of the selected transactions and their subtransactions.
func (p *Program) undoneXIDs() string {
	var xids []string
	for _, t := range p.plan.Outline.Set.Transactions {
		for _, xid := range append(slices.Clone(t.Subtransactions), t.XID) {
			xids = append(xids, fmt.Sprint(xid))
		}
	}
	return "(SELECT pg_catalog.unnest('{" + commas(xids...) + "}'::pg_catalog.xid[]))"
}

// isNewer tests whether an xmin is that of another transaction, which committed after the snapshot. Otherwise the
// result is false or NULL.
//
// The xmin is widened to the first 64-bit ID from Base on. That of a frozen row may then lie in the future, for which
// pg_xact_status would fail. An ID whose status is no longer kept counts as committed.
//
// The special IDs at the start of each epoch are never assigned. No snapshot has seen them end, but pg_xact_status
// reports them as committed or unknown.
func (s *snapshot) isNewer(xmin string) string {
	full := fmt.Sprintf("(((%s::pg_catalog.text::bigint - %d) & %d) + %[2]d)", xmin, s.Base, int64(math.MaxUint32))
	return fmt.Sprintf(`(CASE WHEN %s < (SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text::bigint) AND NOT %s
    AND (%[1]s & %[3]d) >= %[4]d
    THEN coalesce(pg_catalog.pg_xact_status(%[1]s::pg_catalog.text::pg_catalog.xid8) = 'committed', true) END)`,
		full, s.Seen.Has(full), int64(math.MaxUint32), pg.FirstNormalXID)
}

// lacksCommitBefore tests whether a transaction with an ID below a bound has committed after the snapshot. It asks for
// the status of each ID in the gaps [a, b) between the ranges that the snapshot has seen.
func (s *snapshot) lacksCommitBefore(bound string) string {
	var gaps string
	from := s.Base
	for _, r := range s.Seen {
		gaps += fmt.Sprintf("(%d, %d), ", from, r[0])
		from = r[1]
	}
	return fmt.Sprintf("EXISTS (SELECT FROM (VALUES %s(%d, %s)) g (a, b), pg_catalog.generate_series(a::bigint, least(b, %[3]s)::bigint - 1) x WHERE %s)",
		gaps, from, bound, s.isNewer("x"))
}

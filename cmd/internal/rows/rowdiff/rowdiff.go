// Package rowdiff compares the rows of a table at two positions of a branch. It decides which blocks can hold a
// difference; package rowchange reads them.
package rowdiff

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Compare calls fn for each row of a table that differs between two LSNs.
func Compare(ctx context.Context, s *rowchange.Source, branch uint32, from, to pg.LSN, table pgcatalog.RelName, fn func(rowchange.Change) error) (*rowchange.Report, error) {
	span := rowchange.Span{Branch: branch, From: from, To: to, Since: from}
	xid, err := oldestRunning(ctx, s.Pages, span)
	if err != nil {
		return nil, err
	}
	if xid != 0 {
		first, err := s.FirstWrite(ctx, branch, xid, from)
		if err != nil {
			return nil, fmt.Errorf("could not find where transaction %d began: %w", xid, err)
		}
		span.Since = min(first, from)
	}
	report, err := s.Between(ctx, span, rowchange.Filter{Tables: []pgcatalog.RelName{table}}, fn)
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(report.Events, func(e rowchange.Event) bool { return e.Kind == rowchange.Rewritten || e.Kind == rowchange.Truncated }) {
		report.Notes = append(report.Notes, "a rewrite or a truncation replaces all pages, so the whole table or partition was compared")
	}
	return report, nil
}

// oldestRunning returns the oldest transaction that was running when a span began and committed in it, or 0. The rows
// that such a transaction wrote earlier change without a page version in the span.
func oldestRunning(ctx context.Context, pages *pageapi.Client, span rowchange.Span) (oldest pg.TransactionID, err error) {
	state, err := pages.State(ctx, pageapi.Position{Branch: span.Branch, LSN: span.From})
	if err != nil {
		return 0, err
	}
	next, age := state.Cluster.Control.Copy.NextXID.XID(), int32(0)
	err = pages.Commits(ctx, pageapi.Position{Branch: span.Branch, LSN: span.To}, span.From, func(c pageapi.Commit) error {
		if a := int32(next - c.XID); a > age { // modulo 2^32, as transaction IDs compare
			oldest, age = c.XID, a
		}
		return nil
	})
	return oldest, err
}

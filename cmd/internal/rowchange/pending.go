package rowchange

import (
	"context"
	"errors"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Find returns the newest committed transaction of a branch (0: main) that has an xid, or a subtransaction with it.
func (s *Source) Find(ctx context.Context, branch uint32, xid pg.TransactionID) (*Transaction, error) {
	return nil, errors.ErrUnsupported
}

// FirstWrite returns an LSN up to which a transaction that had begun at an LSN wrote nothing, or 0 if it began before
// the retained history.
func (s *Source) FirstWrite(ctx context.Context, branch uint32, xid pg.TransactionID, at pg.LSN) (pg.LSN, error) {
	return 0, errors.ErrUnsupported
}

// Changes calls fn for each row that a transaction changed, one table or partition tree after another. fn may keep the
// values.
func (s *Source) Changes(ctx context.Context, t *Transaction, f Filter, fn func(Change) error) (*Report, error) {
	return nil, errors.ErrUnsupported
}

// Between is Changes for the rows that differ between two positions. Rows are paired by key.
func (s *Source) Between(ctx context.Context, span Span, f Filter, fn func(Change) error) (*Report, error) {
	return nil, errors.ErrUnsupported
}

// Transactions lists the transactions that committed in (from, to] and changed a table or its partitions.
func (s *Source) Transactions(ctx context.Context, branch uint32, from, to pg.LSN, table pgcatalog.RelName) (*TableHistory, error) {
	return nil, errors.ErrUnsupported
}

package pageread

import (
	"context"
	"strings"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file narrows a search for inserted rows. Each version of a page is listed with the kind of WAL record that made
// it, so a page that only saw updates and deletions can be skipped.

// InsertedInto returns those of some heap blocks that may have got new rows in a range, as opposed to new versions of rows.
// It reads no page. The result is not nil, so that a caller can cache it and tell "none" from "not yet known".
func (l Lineage) InsertedInto(ctx context.Context, file pg.RelFileLocator, blocks []pg.BlockNumber, r mvcc.Range) ([]pg.BlockNumber, error) {
	const parallelRequests = 16
	inserted := make([]bool, len(blocks))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelRequests)
	for i, block := range blocks {
		group.Go(func() error {
			key := pg.PageKey{RelFileLocator: file, Block: block}
			// The versions come newest first, until the function returns false.
			return l.Versions(ctx, key, r.Until, func(end pg.LSN, record string) bool {
				if end <= r.After {
					return false
				}
				inserted[i] = mayInsert(record)
				return !inserted[i]
			})
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	found := []pg.BlockNumber{}
	for i, block := range blocks {
		if inserted[i] {
			found = append(found, block)
		}
	}
	return found, nil
}

// mayInsert also holds for a version whose record is unknown.
// A page image that was logged for hint bits changes no row.
func mayInsert(record string) bool {
	if strings.HasPrefix(record, "Heap") {
		return strings.Contains(record, "INSERT")
	}
	return record != "XLOG/FPI_FOR_HINT"
}

// Package mvcc reads heap tuples and their history from stored page versions, without a server and without WAL.
//
//   - A [Snapshot] decides which tuples are visible at one LSN, from pg_xact and pg_multixact.
//   - [PageVersions] and [ScanVersions] return every tuple that pages had in a range of LSNs.
//   - A [Span] finds the commits that made those tuples visible and invisible.
//   - An [Index] searches a B-tree, at one LSN or over a range.
//
// The package knows neither data types nor system catalogs; package pgcatalog builds on it. A source reads one lineage.
// A list of page versions does not reveal that garbage collection has deleted some, so the caller must hold a lease on
// any range that it reads.
package mvcc

import (
	"context"
	"encoding/binary"
	"errors"

	"everpage/wal/pg"
)

var (
	// ErrOutside is wrapped by a source's error about an LSN that is not retained.
	ErrOutside = errors.New("it is outside of the retained history")
	// ErrAbsent is wrapped by a source's error about a relation or page that does not exist at an LSN.
	ErrAbsent = errors.New("it does not exist")
	// ErrDamaged is wrapped by this package's errors about invalid contents of a page.
	ErrDamaged = errors.New("damaged")
)

// Pages reads relations and SLRUs.
type Pages interface {
	// ReadBlocks fills dst with consecutive pages of a relation fork, or of an SLRU (see pg.SLRUPage).
	ReadBlocks(ctx context.Context, fork pg.RelFork, first pg.BlockNumber, at pg.LSN, dst []byte) error
	// Blocks returns the size of a relation fork.
	Blocks(ctx context.Context, fork pg.RelFork, at pg.LSN) (pg.BlockNumber, error)
}

// History also lists the versions of a page. pageapi.Past implements it.
type History interface {
	Pages
	// Versions calls fn for each version of a page at or below an LSN, newest first, until fn returns false. fn
	// receives the end of the WAL record that made the version, and its name, such as "Heap/INSERT".
	Versions(ctx context.Context, page pg.PageKey, at pg.LSN, fn func(end pg.LSN, record string) bool) error
}

// Range is the WAL records that end in (After, Until], and the states from After through Until.
type Range struct{ After, Until pg.LSN }

// parallelReads bounds the concurrent requests of one call.
const parallelReads = 16

var le = binary.LittleEndian

// Precedes compares two normal transaction IDs, or two multixact IDs, modulo 2^32 (TransactionIdPrecedes).
func Precedes(a, b uint32) bool { return int32(a-b) < 0 }

package chunk

import (
	"errors"
	"fmt"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// Errors of the page store. They are usually wrapped with details, so test for them with errors.Is.
var (
	// ErrNotFound means that the relation, block or segment does not exist at the LSN.
	ErrNotFound = errors.New("not found")
	// ErrNoBranch means that the store does not have the lineage.
	ErrNoBranch = errors.New("no such lineage")
	// ErrBelowHorizon means that the LSN precedes the retained history.
	ErrBelowHorizon = errors.New("below the horizon")
	// ErrNotYet means that the LSN is not yet readable, or not yet durable where that is required.
	ErrNotYet = errors.New("not yet received")
	// ErrNotConsistent means that ingest has not reached the end of the base backup.
	ErrNotConsistent = errors.New("not yet consistent")
	// ErrNoRedoer is what a Redoer returns while the lineage's major version is not known. That is no damage.
	ErrNoRedoer = errors.New("the PostgreSQL major version of this history is unknown")
	// ErrClosed means that the store or the writer has been closed.
	ErrClosed = errors.New("the page store is closed")
	// ErrNotHere means that required versions are not stored locally. See NotHereError.
	ErrNotHere = errors.New("not on this node")
	// ErrBusy means that the lineage or shard is in use by a writer, a child, a drop or an eviction.
	ErrBusy = errors.New("already in use")
	// ErrLocked means that the store's directory is already open.
	ErrLocked = errors.New("in use by another server")
	// ErrFormat means that this release cannot read the directory or layer.
	ErrFormat = errors.New("unknown page store format")
	// ErrFull means that tables cannot be written, usually because the disk is full. Reads still work.
	ErrFull = errors.New("could not write to the page store")
)

// CorruptError reports that a stored version is unreadable, malformed or fails its checksum. Such a version is never
// used to reconstruct a page.
type CorruptError struct {
	Branch uint32
	Key    string // the page or object
	LSN    pg.LSN
	Err    error

	at *format.Prefix // the local page that is corrupt; nil for metadata and for fetched versions
}

// Error describes the key, the LSN and the cause.
func (e *CorruptError) Error() string {
	return fmt.Sprintf("lineage %d: %s: stored version %s is corrupt: %v", e.Branch, e.Key, e.LSN, e.Err)
}

// Unwrap returns the cause.
func (e *CorruptError) Unwrap() error { return e.Err }

// DamagedError reports that a page's content is unknown at an LSN, because a record that changed it cannot be replayed
// or refers to a page that does not exist. The page is readable again from its next image or initialization.
type DamagedError struct {
	Branch uint32
	Key    pg.PageKey
	LSN    pg.LSN // of the version that cannot be reconstructed
	Reason string
	Err    error // the Redoer's error, or ErrBelowHorizon if the version was pruned; may be nil
}

// Error describes the page, the LSN and the cause.
func (e *DamagedError) Error() string {
	return fmt.Sprintf("lineage %d: %s is damaged since %s: %s", e.Branch, e.Key, e.LSN, e.Reason)
}

// Unwrap returns the Redoer's error, if any.
func (e *DamagedError) Unwrap() error { return e.Err }

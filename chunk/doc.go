// Package chunk implements the page store. It keeps every version of every relation and SLRU page, together with fork
// sizes and other metadata, indexed by LSN in one Pebble database. A [Writer] adds versions, [Store.Page] reconstructs
// a page at an LSN, and a [Layer] carries versions to another store.
//
// # Terms
//
//   - A lineage is a numbered line of history. Every identifier named Branch or branch here and in the subpackages
//     refers to a lineage. The chain of a lineage's parents is its ancestry.
//   - An object is anything that has versions: a page, a fork's size, the control state, an index. All objects except
//     pages are metadata, which every store keeps in full.
//   - A page version is an image or a delta. Its LSN is the end of the WAL record that produced it.
//   - A base version does not depend on older ones: an image, an initializing delta or a damage marker. A chain is a
//     base version and the deltas that follow it.
//   - A chunk is one segment of a relation fork, and a shard is a fixed group of chunks. [Coverage] states which of
//     their versions are stored locally.
//   - A table is a Pebble sstable, and a pair is a key and value in it.
//
// # Invariants
//
// A version depends only on the base backup and the WAL. Writing it twice is harmless, even over a later state, because
// earlier state is looked up as of the record's own LSN.
//
// Versions enter a memtable, and become readable when [Writer.Commit] advances Progress.Readable past them. A memtable
// is flushed atomically with the [Progress] of its lineages. After a crash, the caller replays the WAL from
// Progress.Resume.
//
// A read is complete or it fails. Pages are served only in [Progress.Consistent, Progress.Readable], and below
// Progress.Horizon only at pins. A missing version counts as an empty page only within the store's coverage.
//
// # Errors and callbacks
//
// A read at an LSN outside those bounds returns an error that wraps [ErrNoBranch], [ErrNotConsistent],
// [ErrBelowHorizon] or [ErrNotYet]. Any read may also fail with [ErrClosed] or a [*CorruptError]. A method that
// iterates with a callback stops at the callback's first error and returns it. The callback should not block for long,
// since the read may keep memtables and tables from being freed, and delays [Store.Close].
package chunk

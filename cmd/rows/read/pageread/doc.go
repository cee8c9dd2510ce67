// Package pageread reads the tuples and catalogs of a lineage from its pages, without a server, and searches its history
// for positions. It connects packages mvcc and pgcatalog to the page API.
//
// A lineage is one line of a server's history, and a position is an LSN on it. The nodes can return any page as of any
// retained position, including those of pg_xact and of the system catalogs. That is enough to see what a session would
// have seen:
//
//   - A Moment is one position. It tells which tuples are visible, and its Catalog which file holds which table.
//   - A Diff compares the tuples of two moments, and a Spool keeps those that it finds.
//   - A Window lists all versions between two moments, each with the commits that wrote and removed it.
//   - FileChange and ColumnWrites look inside one transaction, at the versions that only it has seen.
//
// For example, to find the rows that a transaction deleted, open the moments at the start and the end of its commit
// record. FirstWrite tells since when it has been writing, and ChangedBlocks which pages changed since then. A Diff of
// those pages yields the tuples that only the earlier moment sees.
//
// Values stay as they are stored. Package tabledef splits a tuple into columns, and package stored prints them.
package pageread

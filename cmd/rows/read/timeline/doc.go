// Package timeline tells which definition a table had when. It reads catalog pages, and needs no server.
//
// A tuple can be read only with the definition of its time: the table's file, its columns and its TOAST table. A Timeline
// therefore divides a span of the history into periods, in each of which one definition holds. A period ends where the
// commit record of some DDL starts, and the next one begins where that record ends:
//
//	period 1   orders (id, price) in file 16400
//	commit     ALTER TABLE orders ADD note text
//	period 2   orders (id, price, note) in file 16400
//	commit     VACUUM FULL orders
//	period 3   orders (id, price, note) in file 16512
//
// The caller says what counts as a change. To one that only follows files, periods 1 and 2 are the same.
//
// A Timeline finds changes by bisection, which takes two readings of the catalogs if there is none, however long the
// span. It skips the search for a commit that the caller already knows. Schema lists those commits for all tables of a
// database at once, from the versions of the catalogs' rows, so its cost grows with the DDL in the span.
package timeline

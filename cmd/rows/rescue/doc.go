// Package rescue copies old data from a server of the past into a database, or into a script for psql. The result has
// exactly the rows that pg_dump would write for the chosen tables and their partitions, or the rescue fails and changes
// nothing. Unlike an undo, it reads one position, and knows nothing of an accident.
//
// # Terms
//
//   - The source is a private clone as of the recovery target.
//   - The destination is the database that is written, in one transaction. It may be on any server.
//   - The sink takes that transaction's statements and rows. It is a connection or a script. A script cannot look at the
//     destination, so its statements make their decisions when they run.
//   - A Batch is all that is rescued, and a job is its part for one table. The target is the table that a job writes.
//   - Rows are staged while they are in a temporary table of the destination, to be compared with the target's.
//   - A conflict is a row that cannot be written without harm. It fails the rescue, unless SkipConflicts leaves it out.
//   - The later history is what Everpage has after the recovery target. It tells what became of rows and columns, but
//     may have expired, and does not show the writes to other servers. The target's own rows are then the evidence.
//
// # Methods
//
//	copier          copies rows into new tables or, through an appender, adds them to existing ones (--append)
//	restorer        brings back tables and schemas with their definitions (--definition, --schema)
//	columnRestorer  brings back dropped columns (--column)
//
// # Example
//
// The source has the orders 1 to 5, and they are appended to today's table:
//
//	1 is unchanged                               it is present, and is left out
//	2 was deleted                                it is inserted, under today's column names and types
//	3 was updated                                a conflict: a different row has its key
//	4 was renumbered to 40                       a conflict: the history shows that it lives on
//	5 was deleted, and its customer's ID reused  a conflict: it would pass to another customer
//
// # Limits
//
// Without the later history, the catalogs tell which columns may have been converted (witnesses.go). In another database
// cluster, every column counts as copied. Newer minor releases of PostgreSQL, such as 15.20, mark all following columns as
// altered when one changes its type. In an enum that was created again, as from a dump, a label that was renamed and reused
// looks like an added one.
package rescue

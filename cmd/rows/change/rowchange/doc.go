// Package rowchange finds the rows that a transaction changed, or that differ between two positions of a lineage. It
// serves the commands changes and diff, and the planner of undo.
//
// It needs no WAL. Tuple headers in the stored pages tell which tuples stopped or began to be visible, and private
// clones print them. See docs/internals/rows.md.
//
// # Terms
//
//   - A lineage is one line of a server's history, and a position is an LSN on it. Fields named Branch hold the number
//     of a lineage. A clone is a temporary PostgreSQL server at one position.
//   - A tuple, or version, is one state of a row on a heap page. An UPDATE writes a new one, and the old one's t_ctid
//     points to it; those pointers form a chain.
//   - A commit is a record in the WAL. Its transaction is invisible at its Start and visible at its End. A version is
//     born at the commit that wrote it, and dies at the one that removed it. Only commits in the span are known.
//   - A moment is the history at one position. Between two moments, a tuple is gone if only the earlier one sees it,
//     and fresh if only the later one does.
//   - An LSN named since precedes all writes of the transactions in question, so only the blocks that changed after it
//     are read.
//   - A tree is a table with all its partitions. A leaf is a table or partition that stores rows.
//   - A definition is a table's columns and file during one period, between two commits with DDL (package timeline).
//   - A set is the selected transactions, which are its members. Other transactions may commit between them.
//   - A link says whether two versions belong to the same row, and a life is the versions of one row (package rowlife).
//     A commit's label tells which undos reverted it, and what it reverted if it is an undo.
//   - The nodes' notes list the files that each transaction wrote. They save searching, and may be missing.
//
// The planner of undo needs more than the commands show, and sets Filter.Lives. Each Change is then that of one
// row and has its steps, so a row that was replaced under its key is a Delete and an Insert.
//
// # Questions
//
//	Changes, Between   the rows that differ between two moments   compare.go, rows.go, match.go
//	NetChanges         what a set did to each row                 net.go, graph.go, netrows.go
//	Find, Select       which transactions are meant               bounds.go, select.go
//	Transactions       how many rows each transaction changed     activity.go, ledger.go
//
// # Example
//
// One transaction runs these statements on a table (id, credit):
//
//	UPDATE 1 to 0, then to 5    a chain leads from a gone tuple to a fresh one: one Update
//	DELETE 2                    a gone tuple: a Delete
//	INSERT 3, DELETE 3          neither moment sees the tuple: nothing
//	DELETE 4, INSERT (4, 9)     no chain, but one key: an Update, whose Link says that the row was replaced
//
// # Limits
//
//   - Sequences and large objects are not compared, and ANALYZE is no event.
//   - A TRUNCATE that follows a rewrite in the same transaction keeps the file, so Select does not find it. A condition on
//     rows that a transaction wrote between two rewrites is an error.
//   - Transactions refuses a span in which the database moved to another tablespace, as does a set with such a move between
//     its members. Transactions holds all tuple versions that one block had in the span in memory at once.
package rowchange

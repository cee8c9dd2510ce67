// Package rowchange finds the rows that a transaction changed, or that differ between two positions of a lineage.
//
// It needs no WAL. Tuple headers in the stored pages tell which tuples stopped or began to be visible, and two private
// clones, one at each position, print them. See docs/internals/row-changes.md.
//
// Branch numbers in this package and those beside it are lineages.
//
// # Terms
//
//   - A tuple, or version, is one state of a row on a heap page. An UPDATE writes a new one, and the old one's t_ctid
//     points to it; those pointers form a chain.
//   - A moment is the history at one position. Between two moments, a tuple is gone if only the earlier one sees it, and
//     fresh if only the later one does.
//   - A tree is a table with all its partitions. A leaf is a table or partition that stores rows.
//   - A set is the selected transactions, which are its members. Other transactions may commit between them.
//   - The nodes' notes list the files that each transaction wrote. They save searching, and may be missing.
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
package rowchange

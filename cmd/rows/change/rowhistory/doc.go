// Package rowhistory lists the committed versions of one row, for "everpage row history".
//
// It needs no WAL. Whatever pruning removed from a page was there just before the record that removed it, so the stored
// page versions hold every tuple that a table ever had. The work has four steps:
//
//  1. The span is divided into periods in which the table's columns, partitions and files do not change (period.go).
//  2. In each period, the history of an index tells which heap pages had the key, and when. Without a usable index, all
//     pages are searched. The tuples are collected from the versions of those pages (search.go).
//  3. The transactions in their headers tell from which commit (Born) to which (Died) each tuple was visible
//     (mvcc.Span).
//  4. A clone, which is a temporary PostgreSQL server, prints the tuples, and versions.go turns them into versions.
//
// A leaf is a table or partition that stores rows. The row is whatever has the requested key in any leaf. For example,
// id = 7 was inserted, updated and copied by VACUUM FULL, and then one transaction deleted it and inserted it with
// other values. The copy begins a second period. The history lists an insert, an update, a rewrite, and another update,
// whose note says that another row took the key (link.go).
//
// Virtual generated columns are left out. One clone prints many versions, so a value of a type such as regclass may show the
// name that its object had later in the span. So may a column name or an enum label that was changed and then changed back.
package rowhistory

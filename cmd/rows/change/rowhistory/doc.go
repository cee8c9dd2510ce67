// Package rowhistory lists the committed versions of one row.
//
// It needs no WAL. Whatever pruning removed from a page was there just before the record that removed it, so the stored
// page versions hold every tuple that a table ever had. The work has four steps:
//
//  1. The span is divided into periods in which the table's columns, partitions and files do not change (period.go).
//  2. In each period, the history of an index tells which heap pages had the key, and when. Without a usable
//     index, all pages are searched. The tuples are collected from the versions of those pages (search.go).
//  3. The transactions in their headers tell from which commit to which each tuple was visible (mvcc.Span).
//  4. A private clone prints the tuples (stored.Printer), and versions.go turns them into versions.
//
// The row is whatever has the requested key. For example, id = 7 was inserted, updated, copied by VACUUM FULL, deleted,
// and inserted with other values. The copy begins a second period, but changes no value. The history lists the four
// writes, and a note says that the last belongs to another row (link.go).
package rowhistory

// Package changelist lists what the transactions of a span of history did, and presents the candidates for an
// accident among them. It is the core of "everpage changes". It reads what nodes have recorded and the pages
// of the system catalogs, and starts no PostgreSQL server. See docs/internals/rows.md.
//
// A node stores a note for each commit that has DDL, at least MinRows tuples, or the mark of an undo. A mark is the
// logical message in which an undo names the transactions that it reverts. A note has only numbers: tuple counts by
// file, and the OIDs of the relations that may have been redefined. A List is made in four stages:
//
//  1. Notable resolves each note into a Transaction, with row counts by table and with events, which are changes other
//     than those of rows (resolve.go). OfTable instead takes all transactions of one table.
//  2. Package episode compares the shapes of the transactions with earlier history (shape.go, history.go). It tells
//     routine from episodes, which are groups of unusual transactions. A run is an unusual burst of small ones.
//  3. Advisor.Annotate takes the episodes that are still in effect as candidates, and lists the latest and the largest
//     (candidates.go). Each becomes an Incident (incidents.go), with its totals, neighbors and caveats. Its undo comes
//     from an outline, which is the first stage of an undo's plan (command.go).
//  4. The list is shortened and printed (screen.go, print.go). Among several candidates the user chooses, so a
//     terminal gets an undo only if there is just one (conclusion.go).
//
// The view of one transaction gets its job from the same package (around.go). For that, and for the ends of the listed
// jobs, single commits are listed (nearby.go) and their rows examined (examine.go).
//
// For example, a note says that transaction 750 deleted 8,000 tuples in file 16402. The catalogs at that commit name
// the file shop.public.orders. Earlier days have no such delete, so it is an episode, and its incident has the command
// "everpage undo --xid 750".
//
// A list may omit a dropped composite type, or DDL on a domain in a transaction that also dropped a temporary table.
package changelist

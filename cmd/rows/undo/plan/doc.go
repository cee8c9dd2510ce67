// Package plan reads from the history what an undo has to do. It knows no destination; package apply turns a plan into
// SQL for one. Package undo describes how the stages fit together.
//
// # Terms
//
//   - The history is the WAL and the pages that Everpage keeps. A position is an LSN in it.
//   - The transactions are the selected ones, which are to be undone. Other transactions may come between or after them.
//   - Now (Outline.Now) is the position up to which the history is read.
//   - A clone is a temporary server at a position. It is slow to start, and needed to print values and definitions.
//   - A net change is what the transactions together did to one row: they inserted, updated or deleted it.
//   - An object is anything that DDL creates, such as a table, column, index or function.
//   - A successor is a database, table or column that has the name of a dropped one.
//   - A label, such as "table public.users", names an object in reports and maps.
//   - A leaf is a table or partition that stores rows. Its top is the root of its partition tree, or else itself.
//   - A row's life is the series of its versions, whoever wrote them. A tracer (package rowtrace) follows it in the
//     history.
//   - A row returns if the undo inserts it again. It is in conflict if it cannot be reverted without harm to later work.
//     A merge reverts it if the later work is in other columns.
//   - A mark is the message that an undo leaves in the WAL, with the transactions that it has undone.
//
// Outline.Set has the transactions in commit order. Start and End of each are those of its commit record, so its work is
// invisible at Start and visible at End. Old values are from before the transactions, and new values from after them. A
// rowchange.Kind says what they did, and an Action what the undo does: rowchange.Delete leads to Insert. An earlier undo
// stands unless it has been undone itself, and is whole if it left nothing out.
//
// # Shared fields
//
//   - A rowchange.Change is a net change. Its Steps are the row's writes from the first selected one through the last, and
//     Last is its last version. It is Unwritten if the row only lost values to dropped columns. Its Table has the columns
//     of both times: some are Added or Dropped, and OldType is set if a type changed. Key is empty without a key.
//   - A resolved row is what remains to be undone of a change. Its State is Pending if that can be done, and Undone or CanceledOut
//     if nothing remains. Any other is a conflict, unless the row is gone already: inserted, and deleted by others.
//   - Outline.Objects has what the transactions Destroyed, Created and Altered, and in DDL those that may have run any. An
//     Internal object comes and goes with another.
//   - A mark Covers the transactions that it names, and Concerns the tables in which it had changes to revert.
//
// # Options
//
//   - Tables names the tables to undo, or is empty for all.
//   - Where selects the rows that meet an SQL condition before or after the transactions.
//   - Related adds the rows that depend on the selected ones, and the parents that they need.
//   - AddBack names counters, as TABLE.COLUMN, to which a merge adds the difference back.
//   - TrustKeys takes a row for the one that had its key, where the history cannot tell.
//   - RevertDefinitions also reverts the definitions that the transactions replaced, such as those of functions.
//   - EmptyNewTables also deletes the rows that they inserted into tables that they created, as in loading a dump.
//   - Bin is the directory in which pg_dump is looked for first.
//   - Progress, unless nil, is told how many of the pages have been read.
//
// # Stages
//
// An Outline has what catalog pages and marks tell without a clone: the objects that were dropped and created, and the
// earlier undos. Read completes it to a Plan:
//
//   - a Batch of rows for each table, in a temporary file (spool.go, history.go);
//   - the definitions of the objects to restore (objects.go);
//   - the foreign keys of the time, and which rows their keys have stood for (reference.go).
//
// A dropped database with a successor is planned like dropped tables (refill.go). Without one, the outline is completed
// to a Rebuild.
//
// Only the unexported planner writes to a plan. Callers must treat all that they reach through it as read-only. The
// methods that read more of the history, such as Since, return new values.
//
// # Example
//
// Table users (id, name, credit) has Ann, Bob and Cy, each with a credit of 100. X is selected.
//
//	history                                    planned row
//	X: Ann's credit = 0                        Update, credit from 0 back to 100
//	X: Bob's credit = 0, other: name = 'Rob'   the same, with the other as Writer and name marked as written
//	X: DELETE Cy                               Insert, with all old values
//	X: INSERT Di                               Delete
//	X: INSERT Ed, undo of X: DELETE Ed         none; it counts as AlreadyUndone
//
// Whether Bob is merged or in conflict, and whether Cy's key is free, is decided at the destination.
package plan

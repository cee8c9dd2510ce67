// Package apply carries out a plan.Plan at a destination: the database that is written. It never changes the plan.
// Package undo describes how the stages fit together.
//
// Prepare reads the destination's catalogs and returns a Program, which is one SQL transaction. It can be rehearsed,
// applied, or written as a script for psql. A script has nobody to ask, so all decisions about rows are made in SQL. Most
// functions here therefore return SQL: one that "tests" returns a condition, and one that "makes conflicts" or "fails"
// returns PL/pgSQL statements that do so. The files in testdata show the scripts of a few accidents.
//
// # Terms
//
//   - The transactions are those that are undone. Old values are from before them, and new values from after them.
//   - The history is the WAL and the pages that Everpage keeps. The plan has read it up to plan.Outline.Now. It is stale
//     if the destination's later commits do not reach it.
//   - A position is an LSN in the history. A clone is a temporary server at a position; a rehearsal runs on one.
//   - An object is anything that DDL creates. Its label, such as "table public.users", names it in reports and maps.
//   - A step is the part of the program for one table, with all its partitions. Its rows are a plan.Batch.
//   - A step is a target (roleTarget) if its rows are written. With roleParent, they only show what became of the
//     parents of other rows. steps.forWritten concatenates the SQL of the former, and forStaged that of both.
//   - A staged row is a row of the batch, as text in a temporary table. It has a number n, and the alias s.
//   - A planned row is a staged one that is still to be written, with the place of the table's row t. These are in a
//     second temporary table, which comments also call the step's plan. See step.go.
//   - A conflict is a row that cannot be reverted without harm to later work. To reject a row is to move it from the
//     planned ones to conflictsTable. Any conflict stops the undo, unless Options.SkipConflicts is set.
//   - To merge a row that was updated since is to revert the transactions' columns, and keep the later work in others.
//   - A returning row is a deleted one that is inserted again. A successor is a table or column with the name of a
//     dropped one. To fill a column is to give it the values of the dropped one (column.replacesDropped).
//   - A child refers to a parent by a foreign key. Each is a side of that constraint.
//
// # Options
//
//   - Merge merges the rows that were updated since, which are otherwise conflicts.
//   - SkipConflicts leaves the rows in conflict alone, and writes the others.
//   - SettingsOf is the role under whose settings values are computed, or empty for the connecting one.
//   - WholeRows makes a conflict of a row in which Merge would leave more than stamps. It is for --skip-transactions.
//   - Staying has the selected transactions that --skip-transactions has left out of the plan.
//   - Limit is how many conflicts and merged rows a report lists, or negative for all.
//   - Examples, unless 0, is how many of those it lists for one table and reason.
//   - Forked says that the destination is a copy that shares the history only up to plan.Outline.Now.
//   - Stale says why the history may lack the destination's later work, or is empty if it is current.
//   - Wait is how long Apply waits for the history to receive a commit of the destination.
//
// # Steps and columns
//
// step.dest is the destination's table, with its objects restored. A plan.Action is what the undo does, so Has(plan.Insert)
// means that the transactions deleted rows. column.updated says that one of their updates changed the column. Its
// initial value is the one that existing rows got when it was added.
// Batch.ReinsertedRows lists the updated rows that were deleted and inserted again on the way.
//
// A constraint is checked by joining subqueries that return the keys of a side as k0, k1 and so on (keys.go). An index has
// two equal sides. A step adds keys to a side if its writes may give it new ones, and removes keys if they may take some
// away. A former foreign key is one that existed at the time of the transactions, whether or not the destination has it.
//
// # Fields of the Program
//
//   - schedule has the objects that the destination lacks.
//   - probe is an empty transaction on the destination. Its arrival shows that the history follows that server.
//   - With plan.Options.TrustKeys, a key always means the same row.
//
// # The temporary tables
//
// Staged and planned rows have an action: 'i' to insert, 'u' to update, or 'd' to delete the row. A planned one may also
// have 'r', to replace it by deleting and inserting it, or 'k', to keep a deleted row that is back already.
//
// The texts of the table's column 3 are old3 and new3 in a staged row; column.slot is that suffix. A planned row has
// before3 and after3, around the undo, and revert3 says whether that column is written. rel and tid locate the table's
// row. writer is another transaction that wrote it. A row that is not selected is never written, and is there only as a
// parent of others.
//
// A staged row with a refusal is in conflict whatever the table holds. A planned row is unseen if it was written after
// the history's end. conflictsTable lists the rows in conflict and the merged ones, by step and n.
//
// These columns tell what other transactions have done. The name untouched has one meaning in each table.
//
//	untouched, staged    the xmin to expect: that of the row's last version in the history
//	untouched, planned   true if the row has that xmin, and the history shows no other writer
//	version, planned     the xmin that the row has
//	same, planned        false for a row to delete that no longer has all its new values
//	changed              a bit for each column that is to get its old value back
//	written, staged      a bit for each column that another transaction wrote afterwards
//	edited, staged       the same for changed values only, and also between two of the transactions
//	contested, planned   the names of the edited columns that rule out a merge (merge.go)
//	restated, planned    the names of the written columns that were not edited
//	stuck                a bit for each column with a change that cannot be reverted; NULL if there is none
//
// A staged row's old values were in use between the positions valid_from and valid_until. If the program's own DDL
// rewrites a table, its xmins tell nothing any more; rewrittenTables lists those tables (rewrite.go).
//
// # The program
//
//  1. Check the server, turn triggers off, and stage the rows (load.go).
//  2. Lock the tables (lock.go). From here on, the work is an attempt, which starts again if it meets a lock (attempt.go).
//  3. Restore the objects that rows need (objects.go), and convert and select the staged rows.
//  4. Find and lock the table's rows (match.go), and account for writes since the plan (account.go, doubt.go).
//  5. Reject the rows that others wrote (judge.go), that would be duplicates (duplicates.go) or violate constraints
//     (constraint.go), or that would get another parent (adoption.go).
//  6. Write the planned rows, and verify them (write.go).
//  7. Restore the other objects, advance sequences, and mark the transaction as an undo (mark.go).
//  8. Record the undo where older scripts can see it (origin.go).
//
// The statements run in blocks with three scratch variables: everpage_count, everpage_again and everpage_name. They switch
// between fixed settings and those of the database (settings.go).
//
// # Example
//
// The transactions set credit, which is column 3, to 0 for Ann and Bob, and deleted Cy. Since then, Bob was renamed, and
// Di has taken Cy's key.
//
//	n  staged                            planned after step 4         after step 5
//	1  update, old3 = 100, new3 = 0      at (0,4), after3 = 100       is written
//	2  the same, with another writer     at (0,6), after3 = 100       conflict "updated", or merged
//	3  insert, with all old values       no place, all old values     conflict "duplicate"
//
// A dropped database cannot be restored in one transaction. Rebuild does that instead of a Program.
package apply

// Package conversion tells how a row of the past fits its table's definition of today, for undo and rescue.
//
// An old row missed the DDL that ran while it was away. It is converted by three rules:
//
//   - A value goes to the column with the same number. If that is gone, it goes to the successor: the column that has
//     the name now. A table has a successor in the same way. See Match.
//   - A value of another type is cast. See sqlscript.Converter.
//   - A column that was added since gets the initial value: the one that the existing rows got. See Table.Initial.
//
// A migration may have done something else, and the history has no statements. But it has the witnesses: the rows that
// lived through the DDL. The rules must turn every witness as it was before into what it was afterwards. If they do not,
// or if a rewrite could have computed anything and the witnesses show too little, the old values are in Doubt, and the
// caller must not write them. If the witnesses confirm the cast, a value that none of them had may still be an exception.
// It is unconfirmed: the caller may write it, but must warn. No other conversion is ever inferred.
//
// In these examples the row (1, 25) was deleted, and (2, 40) and (3, 60) stayed:
//
//	ALTER price TYPE bigint                     40 became 40, so the row returns with 25, which is unconfirmed
//	ALTER price TYPE bigint USING price * 100   40 became 4000, so 25 is in doubt
//	the same two, on an empty table             nothing tells them apart, so 25 is in doubt
//	the same two, if all prices were 0          the same; only an old 0 would return
//	ALTER price TYPE some_enum USING ...        a category confirms only itself, so only an old 40 or 60 would return
//	ADD plan text DEFAULT 'legacy'              the row gets 'legacy', whatever the default is today
//	ADD token uuid DEFAULT gen_random_uuid()    no value could be reproduced, so the row gets the default
//	ADD net int; UPDATE ... SET net = price     the witness has 40 and not NULL, so the row is in doubt
//
// Only the columns that were added, renamed, replaced or given a type are compared. That is done across the whole
// transaction of the DDL, and across each sweep: another transaction that updated more than half of the rows. Smaller
// updates are the application's work, which a returning row misses like any other, unless together they have changed
// most values of the column. Reader.Notes tells the user of them.
//
// # Terms
//
//   - Today is History.Until. A clone is a temporary server at an LSN.
//   - A selected transaction is one that the caller is undoing. The work of a commit is invisible at its Start and
//     visible at its End.
//   - A period is a span in which no DDL touched the table's columns, from the LSN After through Until. Began and Ended
//     are the commits around it, or zero. The original table is the one that had the old rows.
//   - A column's life is its definition in each period. The final column is the last one, to whose type values are
//     cast. A Hidden attribute is dropped or virtual. A value is the text that its type prints, or nil for NULL.
//   - A migration is the step from one state of a table to a later one, usually by one commit.
//   - A question is whether the witnesses have their old values, or a constant, after a migration. The finding counts
//     the agreeing and the differing ones. A value is confirmed if a witness had it and kept it.
//   - A column is categorical if it is an enum or a boolean, or has few values. A type's shape is its enum labels and
//     composite attributes.
//   - The nodes store the history, and keep a note of each commit with DDL or at least 100 rows. A Partial note may
//     omit tables, and Gaps are ranges without notes. These are unrelated to Reader.Notes.
//
// # Cost
//
// Without DDL since the old rows, only the nodes' notes are read. If no rows were written, catalog pages decide.
// Otherwise two private clones compare all witnesses, once for each column in question.
package conversion

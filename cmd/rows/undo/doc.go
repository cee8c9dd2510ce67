// Package undo describes how committed transactions are reverted while later work stays. The code is in its three
// stages; this package has the tests that run them together on real servers. See also docs/internals/rows.md.
//
//	plan    history in, a plan out       what the transactions did, and what others have done to the same rows since
//	apply   a plan and a destination in  one SQL transaction that locks, finds conflicts, writes and verifies
//	report  the result of that in        text, JSON or CSV
//
// The history is the WAL and the pages that Everpage keeps. The destination is the database that is written: the user's,
// or a clone for a rehearsal. Each knows something that the other does not. Only the history tells whether a row is still
// the same row, and who wrote which column. Only the destination has today's constraints, and can keep rows from
// changing. Package undoguard makes sure that the two belong together.
//
// A plan never changes. A command may prepare it several times, for other destinations or with other apply.Options.
// Package remedy does so to get past conflicts, and asks package blocking what those mean for whole transactions.
//
// # Example
//
// Transaction 750 ran UPDATE users SET credit = 0, on Ann (100) and Bob (50). Then transaction 760 renamed Bob.
//
//	outline, err := plan.NewOutline(ctx, source, now, set)       // 750 dropped nothing, and has not been undone
//	p, err := plan.Read(ctx, outline, plan.Options{})            // Ann: 0 to 100. Bob: 0 to 50, and 760 wrote his name
//	program, err := apply.Prepare(ctx, conn, p, apply.Options{}) // users has a primary key, and credit is column 3
//	result, err := program.Apply(ctx, conn)                      // Bob is in conflict, so nothing is written
//	err = result.Print(os.Stdout)
//
// With apply.Options.Merge, both get their credit back, and Bob keeps his new name.
package undo

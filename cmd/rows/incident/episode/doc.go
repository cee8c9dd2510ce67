// Package episode separates accidents from ordinary work, so that "everpage changes" can suggest what to undo. It sees
// only the shapes of transactions: their tables, their kinds of write and their rough sizes. Package changelist
// supplies the History and calls Search.Find. The thresholds are heuristics; docs/internals/incidents.md reports their
// accuracy.
//
// # Input
//
// An activity is one kind of write or DDL on one family of objects, such as deletes from the partitions of a table.
// Nodes record two kinds of transaction differently:
//
//   - A counted transaction ran DDL or wrote at least MassRows rows. It has a note, with its row counts for each table.
//   - A small transaction is any other. It first appears only in the rates, which tell how many commits had an activity
//     in each interval of time. Single commits are read only where those rates look unusual.
//
// An effect is what a transaction did to one object. Its verb is one of Insert, Update and Delete, or DDL, which
// follows in ascending order of harm: Create, Alter, DropMinor, Redefine, Retype, Truncate, Drop and DropDatabase. All
// but Insert, Create and Alter harm. A transaction's Standing is InEffect, Undone, or Undo if it is an undo itself.
//
// A Bucket summarizes commits: their Count, their LSNs from Start to End, and their times from First to Last. A family
// is damaged if the user has named it as the place of the damage. isRecord tests for the table of a migration tool.
//
// # Routine
//
// The commits of one activity form a series in time. Its level is the number of commits in an interval of its busy
// hours, and a burst is successive intervals well above the level. The level is routine, and so is a burst that recurs
// (routine.go). The norm is all series of the history (norm.go).
//
// An activity is steady if it has a level; otherwise levels has 0. width is the length of an interval, and load the
// factor by which all traffic of a database was raised in one.
//
// A database is known once it has had enough traffic for the absence of a shape to mean something. In an unknown
// database even good work looks unusual, so most rules are stricter there.
//
// # Episodes
//
// The span is the part of the history that the user searches. A transaction of the span that is not routine is a
// departure (search.go). An unusual burst of small transactions is a run (small.go, separate.go), and many similar
// departures of either size are a job. Departures that are close together in one database are the steps of a chain. An
// episode is the harmful steps of a chain and those that complete them (group.go). Episodes rank by what they destroyed
// (episode.go).
//
// For example, with a week of history:
//
//	all day   small inserts into orders             routine: the level of their series
//	02:00     DELETE of 50,000 sessions, nightly    routine: a burst that recurs
//	14:03:00  CREATE TABLE saved AS TABLE prices    a departure, but left out because it precedes the harm
//	14:03:10  UPDATE of 8,000 prices                the episode's first member
//	14:03:15  DROP TABLE discounts                  its second member
package episode

// Package series leads from one transaction to the job that it belongs to. "everpage changes --xid" uses it, after the
// history of a damaged row has named the transaction. It reads only the commits around that one, and so needs no
// knowledge of what is routine.
//
// # Terms
//
//   - The seed is the transaction from which the search starts.
//   - A write is one kind of change to one table. A transaction's shape is its writes, and the columns that its updates
//     changed. Two transactions are alike if they have the same shape and a similar size.
//   - A series is transactions that are alike and follow one another. They are its members. Its pace is the mean time
//     between them, and it ends at a pause that is far longer than that (chain.go).
//   - A variant of a shape has a few writes more or less, as when only some deleted pages had attachments.
//   - A companion has another shape, which occurs during the series but hardly in the surroundings, the time before and
//     after it. Applications often save a record in several transactions, or write more for some records than for others.
//     Only time connects companions with the series, so they are offered separately (companions.go).
//
// # Example
//
//	all day            UPDATE tickets SET views     left out: it changes another column, and goes on afterwards
//	10:00:00-10:00:06  UPDATE tickets SET status    60 members, one of which is the seed
//	10:00:00-10:00:06  INSERT INTO mails            60 companions
//	10:00:50           UPDATE tickets SET status    no member: it is alike, but far off the pace
//
// Find is a function of a History alone. Stored is the History that reads from nodes (stored.go, columns.go).
package series

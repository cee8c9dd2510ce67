// Package rowtrace follows rows forward in the history. It reads stored pages, needs no clone, and supplies the events
// that package rowlife judges.
//
// # Traces
//
// A version is one tuple of a row. A Trace begins at a version, and a Tracer advances it to the end of the history,
// recording an event for whatever a commit did to the row.
//
// The history of a table consists of epochs. In each, one file holds its rows: TRUNCATE and rewrites begin a new epoch,
// and so does a successor, which is a table that takes the name of a dropped one. A trace advances in three ways:
//
//   - Within an epoch, an updated tuple points to the next version (updates.go).
//   - At the end of an epoch, the row's copy is looked up in the next file (rebuild.go).
//   - A deleted row is looked up among the rows that were inserted later, in case it has returned (returns.go).
//
// Copies and inserted rows are arrivals: no pointer leads to them. They are looked up by their identity, which is a hash
// of the key, or without a key, of all values. rowlife.Decide then says whether the arrival is the same row.
//
// This is the trace of the row (1, 'Ann'):
//
//	UPDATE SET name = 'Anne'  an update that changed name
//	VACUUM FULL               no event; the trace moves to the copy in the second epoch
//	DELETE                    a deletion
//	INSERT (1, 'Bob'), DELETE no event: that was another row
//	INSERT (1, 'Anne')        an insertion: the row has returned, and its Fate is RowExists
//
// # Questions
//
// Lives tells what has happened to the rows that the selected transactions changed, which are those to be undone. Tenures
// tells which row a referenced key stood for, and when. Counters tells which columns the application counts with.
// Visits tells which later writes went to the rows of an older accident. Duplicates tells which deleted rows without a key
// others may have inserted again.
package rowtrace

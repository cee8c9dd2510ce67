// Package rowout prints changed rows: totals and the first rows for a terminal, or all rows as JSON or CSV. Rows are
// streamed, so memory does not grow with their number. JSON and CSV that an error cut short do not parse.
//
// A Writer takes each Row with its Table, counts it, has a Decoder convert its text to UTF-8, and passes it to one of
// three formats. Finish adds the Summary: events such as a TRUNCATE, tables that could not be read, notes, and commands
// to paste.
//
// An Effect sums rows up: the columns that change, three examples for each table, and warnings. Packages neteffect and
// apply fill it.
//
// For example, an update of 500 rows appears on a terminal as one total and twenty rows, whose changed values read "100
// -> 0". JSON and CSV have all 500.
package rowout

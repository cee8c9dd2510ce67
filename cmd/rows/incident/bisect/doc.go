// Package bisect finds the commits at which the answer of a query changed. It implements "everpage bisect".
//
// A Query runs on a clone, which is a temporary PostgreSQL server that shows the database as of an LSN. Its answer is
// its rows as text. Every question needs a clone, so both searches ask as few as they can:
//
//   - Find does a binary search between two LSNs whose answers differ, and returns one commit.
//   - All reads the WAL, asks after each commit that wrote a table that the query reads, and reports every change.
//
// For example, a count is 10 at first, and 10, 7, 10 and 0 after the commits A, B, C and D. All reports B, C and D.
// Find returns B or D: a commit before which the answer was the initial one, and after which it was not.
package bisect

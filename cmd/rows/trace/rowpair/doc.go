// Package rowpair finds the inserted rows that are deleted ones again, where the two come from different tables or from
// different readings of the history. It compares printed values, and rowlife.Decide says what they prove.
//
// A row that was deleted, truncated or dropped is lost. One that was inserted is loaded. Both arrive as changes from package
// rowchange, and wait as Rows in a temporary file.
//
// # Reloads
//
// A dump that is loaded over a database drops each table and fills its successor, which is a new table of the same name. A
// Pairing turns the rows of both into changes of the successor:
//
//	lost        loaded      change
//	(1, 'Ann')  (1, 'Ann')  none: it is one row, so later work on it stays
//	(2, 'Bob')  (2, 'Zoe')  Bob was deleted, and Zoe inserted
//	(3, 'Cy')               Cy was deleted
//
// No part of a row identifies it, because two databases assign the same numbers and names. Only if the user vouches for
// the keys is Bob updated to Zoe. Equal references to different parents are not equal either: an order of customer 2 is
// Bob's in one table and Zoe's in the other. SeparateStrangers takes such pairs apart.
//
// # Single rows
//
// An Index answers the same question for one lost row at a time: which loaded row has its key, and is that the same row?
package rowpair

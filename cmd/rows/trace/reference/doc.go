// Package reference tells undo and rescue whether the value of a foreign key still means the row that it meant.
//
// A key is not an identity. Here PostgreSQL would accept the order again, and give it to Bob:
//
//	position 10   INSERT INTO customers VALUES (1, 'Ann')
//	position 20   DELETE FROM orders WHERE customer = 1      the accident
//	position 30   DELETE FROM customers WHERE id = 1
//	position 40   INSERT INTO customers VALUES (1, 'Bob')
//
// A life is a row through all its versions (see package rowlife), and a tenure is a period in which one life held a key.
// Key 1 has two: Ann's through position 30, and then Bob's. The rule is:
//
//	An old reference may return only if the life that held its key then also holds it afterwards.
//
// The order's was in use at position 20, so it needs Ann. She may have been updated since, or have been deleted and
// inserted again with equal values.
//
// One search in package rowtrace decides which lives held a key. Only a server can compare keys as the foreign key does,
// so this package turns the result into SQL, in two forms:
//
//   - Tenures are for references from many positions, as in an undo. They go to the destination, and are joined by the
//     key's values.
//   - Holders are for references from one position, as in a rescue. They go to a clone of that position, and are joined by
//     the parent's tuple.
//
// Both commands join children with their parents as foreignkey.go says.
//
// What is true "afterwards" is left to the callers. An undo may itself take the key from Bob and return it to Ann. A
// rescue never does, but may write to a server that the history does not describe, and then compares the parents' values.
package reference

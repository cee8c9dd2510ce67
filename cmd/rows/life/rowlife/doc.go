// Package rowlife defines when two versions belong to the same row, and what an undo does to a row. It reads nothing:
// packages rowchange, rowtrace, rowpair and rowhistory supply the evidence.
//
// # Identity
//
// A key is not an identity. A row's life is a series of versions, each linked to the next by evidence:
//
//   - an UPDATE, whose old tuple points to the new one;
//   - a rebuild of the table that kept the keys, such as CLUSTER or most forms of ALTER TABLE;
//   - a return: the row was deleted, and was inserted again with equal values. An undo returns it with the values that
//     RestoredHashes predicts.
//
// Decide links versions that no UPDATE connects. It does not know which transactions are selected. If it cannot tell,
// the row is in conflict. Only this package can make a Link.
//
// # Undo
//
// A life is a list of events. Each is by selected transactions, by other ones, or by an earlier undo. Fold treats every
// column, and the row's existence, as a stack of writes. An undo cancels the writes at the top that it names, if it
// restored the value from before them. The selected writes that are then at the top can be reverted. Those below a write
// of another transaction cannot, whether that came between the selected ones or after them.
//
// An update that changed no value does not show which columns it meant, so it counts as a write of all. So does a return,
// and an update that changed only a stamp such as updated_at (repeat.go).
//
// In these examples, X and Y are selected, and the row begins as (1, 'Ann', 100):
//
//	X: credit = 0, other: name = 'Anne'              credit returns to 100; the row has another writer, so this is a merge
//	X: credit = 0, other: credit = 5, Y: credit = 1  credit returns to 5, and is stuck: X cannot be reverted
//	X: credit = 0, other: credit = 5, undo of other  credit returns to 100, as if nothing had followed X
//	X: credit = 0, other: credit = 0                 credit stays 0: it may have been meant for this row
//	X: credit = 0, undo of X, other: DELETE          it is undone already
//	X: credit = 0, other: DELETE, INSERT (1, 'Bob')  Ann is gone; Bob has a life of his own, and gets nothing
//	X: DELETE, INSERT (1, 'Bob')                     two lives: Bob is deleted, and Ann is inserted
//
// # References
//
// A foreign key's value means the life that held the key when the value was in use. An old value may be restored only
// if that life holds the key after the undo. See rowtrace.Tenure.
package rowlife

// Package undomodel is an oracle for undo and rescue. It generates histories in which all transactions write the same
// few rows, and judges each recovery by a model that knows which row is which.
//
// # The model
//
// A life is one row, through updates, new keys, moves between partitions and rewrites. A row that is deleted and
// inserted again with equal values continues its life. Each column of a life, and its existence, is an element with a
// stack of writes. A migration writes deleted rows too, so they may return only as it would have left them.
//
// # The judge
//
// The judge does not predict a recovery, since a conflict is always a safe answer. It searches for a way to give each
// row of the real tables a life, under three rules:
//
//   - Safe: only selected writes are taken back, and only those that no other write covers. No life exists twice, and
//     no child passes to another parent.
//   - Complete: what the report does not name has been undone. A transaction that it leaves out is not undone at all.
//   - Useful: where nothing stands in the way, there is one right result, and a conflict counts as needless.
//
// In these examples, X is undone, and the row begins as (1, 0, 0):
//
//	X: a = 1, other: b = 2                   (1, 0, 2), or a conflict
//	X: a = 1, other: a = 1                   a conflict, since the other transaction wanted that value
//	X: DELETE, other: converts b to b + 1    (1, 0, 1), or a conflict
//	X: DELETE, Y: INSERT (1, 0, 0)           the row has returned, and a later undo of Y must keep it
//	X: loads (1, 2, 0) over it, other: b = 2 a conflict; (1, 0, 2) would have the write to another life
package undomodel

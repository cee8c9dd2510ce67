// Package blocking turns the conflicts of an undo, which are about rows, into answers about transactions: which must stay
// if each is to be undone whole or not at all, and which are undone only in part if the rows in conflict are skipped. It
// reads nothing. The caller supplies each write of the selected transactions, and the Findings of a run of the undo.
//
// The selected transactions are those that the user wants to undo. One stays, or is kept, if it is not undone after all.
// A row is in conflict if it cannot be reverted without harm to later work. A merge reverts a row if the later
// work is in other columns. A child is a row that refers to a parent by a foreign key.
//
// A selected transaction stays if it changed a row in conflict, or if a later one that stays blocks it. One that stays is
// ordinary later work, so it blocks an earlier one as any other would:
//
//	The earlier one            The later one, which stays
//	changed a row              wrote that row; in a merge: deleted it, or changed one of the same columns
//	gave up a unique value     took that value
//	gave up a reference        removed the parent's key
//	added a parent's key       added a reference to it
//
// For example, A, B, C and D are selected:
//
//	A: UPDATE page 1
//	B: UPDATE page 1, UPDATE page 2
//	C: UPDATE page 1
//	D: UPDATE page 3
//	other: UPDATE page 2
//
// Page 2 is in conflict, so B stays. B blocks A, whose old values would overwrite those of B. C and D are undone.
//
// Blocking always points back in time, so one pass from the newest transaction to the oldest follows a chain of any length.
//
// The answer is a forecast that decides no row's value. Keys are compared as text, and some constraints are not considered.
// The caller therefore plans the undo of the remaining transactions anew, and asks again if that has conflicts.
package blocking

package apply

// This file names the conditions on the column action of staged and planned rows. The package comment lists its values.

// Of staged rows.
const (
	hasOldVersion = "action <> 'd'" // the row existed before the transactions
	hasNewVersion = "action <> 'i'" // the row existed after them
)

// Of planned rows.
const (
	isAlreadyBack    = "action = 'k'" // the row was deleted, and the table has it again
	isNotAlreadyBack = "action <> 'k'"
	isReinsert       = "action = 'r'" // the row is updated by deleting and inserting it

	writesVersion    = "action NOT IN ('d', 'k')" // the undo writes a version of the row
	removesVersion   = "action NOT IN ('i', 'k')" // the undo overwrites or deletes the row's present version
	isInsertedOrBack = "action IN ('i', 'k')"     // the row was deleted, and has all its old values after the undo
	existsAfterUndo  = "action <> 'd'"            // the row exists after the undo
)

package undomodel

// This file defines histories: what the generator makes, and what the model and the servers run.

import "slices"

// Table is one of the two tables of a history.
type Table int

// The tables. The second column of a child refers to a parent, and follows its updates and its deletion.
const (
	Parent Table = iota
	Child
	tableCount
)

func (t Table) String() string { return [...]string{"parent", "child"}[t] }

// Row is a key and two further values. Their columns begin with the names id, a and b.
type Row [3]int

const (
	keyColumn      = 0
	parentColumn   = 1 // of a child
	migratedColumn = 2 // the one that migrations convert or drop

	keys   = 4 // 1 to 4
	values = 3 // 0 to 2
	null   = -1
)

// Tables is the contents of both tables, in the order of their keys.
type Tables [tableCount][]Row

// Equal reports whether both have the same rows.
func (t Tables) Equal(other Tables) bool { return slices.EqualFunc(t[:], other[:], slices.Equal) }

// repeatsKey reports whether two rows of a table have one key, as PartitionedByValue allows.
func (t Tables) repeatsKey() bool {
	for _, rows := range t {
		for i := 1; i < len(rows); i++ {
			if rows[i][keyColumn] == rows[i-1][keyColumn] {
				return true
			}
		}
	}
	return false
}

// Kind is a kind of statement.
type Kind int

// The kinds. Those from Cluster on give a table another file or definition.
const (
	Insert Kind = iota
	Update
	Delete
	Truncate
	DropChild
	Cluster
	Rewrite    // changes the type of b, and keeps its values
	Renumber   // reverses the keys, after deleting the rows that refer to them
	Convert    // changes the type of b, and each of its values
	AddColumn  // with one default for the existing rows, and then another one
	SwapNames  // of a and b
	DropColumn // b
	Recreate   // drops both tables and creates them again, as a dump does before it loads them
)

// Statement is one write. One that PostgreSQL would reject does nothing, so every part of a history is a history.
type Statement struct {
	Kind          Kind
	Table         Table
	Row           Row // to insert; for Update and Delete only the key counts, and 0 selects all rows
	Column, Value int // to update; for Rewrite and Convert, Value chooses the type
}

// Recovery is a run of everpage undo or everpage rescue.
type Recovery struct {
	Selected                               []int // indexes of earlier steps
	Merge, SkipConflicts, SkipTransactions bool
	EmptyNewTables                         bool
	// Rescue copies rows from before the only selected step. It appends them to the tables in Append. Without any, that
	// step has dropped the children, which return with their definition.
	Rescue bool
	Append []Table
}

// stopsAtConflict reports whether one conflict keeps the command from writing anything.
func (r Recovery) stopsAtConflict() bool { return !r.SkipConflicts && !r.SkipTransactions }

// Step is a transaction, or else a recovery.
type Step struct {
	Statements []Statement
	Recovery   *Recovery
	Layouts    [tableCount]Layout // only in the first step
}

// History is a list of steps. The first loads the tables.
type History []Step

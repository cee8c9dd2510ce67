// Package undomodel is an oracle for undo and rescue. It generates histories in which all transactions write the same
// few rows, and judges each recovery by a model that knows which row is which.
//
// The model does not predict a recovery, since a conflict is always a safe answer. It lists the states that each row may
// have afterwards, and searches for a way to explain the real tables by those. A value that has passed to another row, a
// child under another parent, and a lost later write have no explanation. Where nothing stands in an undo's way, the
// model also knows the one right result, and counts a conflict as needless.
package undomodel

import (
	"math/rand/v2"
	"slices"
)

// Table is one of the two tables of a history.
type Table int

// The tables. The second column of a child refers to a parent, and follows its updates and its deletion.
const (
	Parent Table = iota
	Child
	tableCount
)

func (t Table) String() string { return [...]string{"parent", "child"}[t] }

// Row is a key and two further values.
type Row [3]int

const (
	keyColumn    = 0
	parentColumn = 1 // of a child

	keys   = 4 // 1 to 4
	values = 3 // 0 to 2
)

// Setup creates the tables of a history.
const Setup = `create table parent (id int primary key, a int, b int);
create table child (id int primary key, a int references parent on update cascade on delete cascade, b int);
`

// Kind is a kind of statement.
type Kind int

// The kinds. Those from Cluster on give the table a new file with the same rows.
const (
	Insert Kind = iota
	Update
	Delete
	Truncate
	DropChild
	Cluster
	Rewrite
	Renumber // reverses the keys, after deleting the rows that refer to them
)

// Statement is one write. One that would violate a constraint does nothing, so every part of a history is a history.
type Statement struct {
	Kind          Kind
	Table         Table
	Row           Row // to insert; for Update and Delete only the key counts, and 0 selects all rows
	Column, Value int // to update
}

// Recovery is a run of everpage undo or everpage rescue.
type Recovery struct {
	Selected             []int // indexes of earlier steps
	Merge, SkipConflicts bool
	Rescue               bool // the only selected step drops the children, and rescue brings them back
}

// Step is a transaction, or else a recovery.
type Step struct {
	Statements []Statement
	Recovery   *Recovery
}

// History is a list of steps. The first loads the tables.
type History []Step

// Generate returns up to n histories that have their recoveries in common, so that one command can serve all of them.
// It returns only one if a conflict would stop that command.
func Generate(random *rand.Rand, n int) []History {
	g := generator{random}
	if random.IntN(8) == 0 {
		return []History{g.rescue()}
	}
	skipConflicts := random.IntN(4) > 0
	if !skipConflicts {
		n = 1
	}
	outline := g.outline(skipConflicts)
	var histories []History
	for range n {
		h := slices.Clone(outline)
		h[0].Statements = slices.Concat(g.load(Parent), g.load(Child))
		for i := 1; i < len(h); i++ {
			if h[i].Recovery == nil {
				h[i].Statements = g.transaction()
			}
		}
		histories = append(histories, h)
	}
	return histories
}

type generator struct{ *rand.Rand }

// outline returns a history with one or two undos, and without statements.
func (g generator) outline(skipConflicts bool) History {
	h := History{{}}
	var transactions []int
	for range 1 + g.IntN(2) {
		for range 1 + g.IntN(4) {
			transactions = append(transactions, len(h))
			h = append(h, Step{})
		}
		r := &Recovery{Merge: g.IntN(3) > 0, SkipConflicts: skipConflicts}
		for len(r.Selected) == 0 {
			r.Selected = slices.DeleteFunc(slices.Clone(transactions), func(int) bool { return g.IntN(2) == 0 })
		}
		h = append(h, Step{Recovery: r})
	}
	return h
}

func (g generator) rescue() History {
	return History{
		{Statements: slices.Concat(g.load(Parent), g.load(Child))},
		{Statements: []Statement{{Kind: DropChild, Table: Child}}},
		{Statements: g.transaction()},
		{Statements: slices.Concat(g.transaction(), g.load(Parent))},
		{Recovery: &Recovery{Selected: []int{1}, Rescue: true}},
	}
}

func (g generator) transaction() (statements []Statement) {
	for range 1 + g.IntN(2) {
		statements = append(statements, g.action()...)
	}
	return statements
}

func (g generator) action() []Statement {
	table := []Table{Parent, Parent, Child}[g.IntN(3)]
	key := 1 + g.IntN(keys)
	column := 1 + g.IntN(2)
	update := Statement{Kind: Update, Table: table, Column: column, Value: g.value(table, column)}
	updateOne := update
	updateOne.Row = Row{key}
	deleteOne := Statement{Kind: Delete, Table: table, Row: Row{key}}
	empty := Statement{Kind: []Kind{Delete, Truncate}[g.IntN(2)], Table: table}
	actions := [][]Statement{
		{update}, {update}, {updateOne}, {updateOne},
		{{Kind: Update, Table: table, Row: Row{key}, Column: keyColumn, Value: 1 + g.IntN(keys)}},
		{g.insert(table, key)},
		{deleteOne},
		{deleteOne, g.insert(table, key)},
		{empty},
		g.load(table),
		append([]Statement{empty}, g.load(table)...),
		{{Kind: Cluster + Kind(g.IntN(3)), Table: table}},
	}
	return actions[g.IntN(len(actions))]
}

// load inserts most keys.
func (g generator) load(table Table) (statements []Statement) {
	for key := 1; key <= keys; key++ {
		if g.IntN(5) > 0 {
			statements = append(statements, g.insert(table, key))
		}
	}
	return statements
}

func (g generator) insert(table Table, key int) Statement {
	return Statement{Kind: Insert, Table: table, Row: Row{key, g.value(table, 1), g.value(table, 2)}}
}

func (g generator) value(table Table, column int) int {
	if table == Child && column == parentColumn {
		return 1 + g.IntN(keys)
	}
	return g.IntN(values)
}

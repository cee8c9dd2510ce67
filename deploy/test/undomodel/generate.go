package undomodel

// This file generates histories. They come in batches with a common outline: the number of transactions, and the
// commands between them. One command can then serve the whole batch.

import (
	"math/rand/v2"
	"slices"
)

// Theme is what the histories of a batch have besides ordinary writes, rewrites and undos.
type Theme string

// The themes.
const (
	Writes         Theme = "writes"     // nothing else
	Returns        Theme = "returns"    // tables are emptied and loaded with similar rows, often
	Dumps          Theme = "dumps"      // a similar dump replaces the tables
	Migrations     Theme = "migrations" // columns are converted, added and renamed
	DroppedColumns Theme = "columns"
	Partitions     Theme = "partitions"
	Mixed          Theme = "mixed"   // dumps, migrations and partitions
	Appends        Theme = "appends" // migrations and partitions, and then rescue --append
	DroppedTable   Theme = "table"   // rescue --definition
)

// Themes lists all of them.
var Themes = []Theme{Writes, Returns, Dumps, Migrations, DroppedColumns, Partitions, Mixed, Appends, DroppedTable}

// Policy is what the recoveries of a batch do about conflicts.
type Policy string

// The policies.
const (
	Stop             Policy = "stop"
	SkipConflicts    Policy = "skip-conflicts"
	SkipTransactions Policy = "skip-transactions" // a rescue skips conflicts instead
)

// Generate returns a batch of n histories that Evidence describes completely.
func Generate(random *rand.Rand, n int) []History {
	policy := oneOf(random, Stop, SkipConflicts, SkipConflicts, SkipConflicts)
	return GenerateBatch(random, Writes, policy, n)
}

// GenerateBatch returns n histories with a common outline.
func GenerateBatch(random *rand.Rand, theme Theme, policy Policy, n int) (histories []History) {
	g := &generator{Rand: random, theme: theme, policy: policy}
	outline := g.outline()
	for range n {
		histories = append(histories, g.fill(outline))
	}
	return histories
}

type generator struct {
	*rand.Rand
	theme  Theme
	policy Policy

	// Of the present history:
	dump    [tableCount][keys]Statement // the rows that all its loads resemble
	updates []Statement                 // so far
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// outline returns a history without statements.
func (g *generator) outline() History {
	h := History{{}}
	var transactions []int
	work := func(n int) {
		for range n {
			transactions = append(transactions, len(h))
			h = append(h, Step{})
		}
	}
	switch {
	case g.theme == DroppedTable:
		work(3)
		h = append(h, Step{Recovery: &Recovery{Selected: []int{1}, Rescue: true}})
	case g.theme == Appends:
		work(2 + g.IntN(3))
		h = append(h, g.rescue(1+g.IntN(2)))
		if g.IntN(3) == 0 {
			h = slices.Insert(h, len(h)-g.IntN(2), g.undo(transactions))
		}
	case g.theme == Returns || g.IntN(3) == 0: // two accidents, which are undone in either order
		work(2 + g.IntN(3))
		cut := 1 + g.IntN(len(transactions)-1)
		older, newer := g.undo(transactions[:cut]), g.undo(transactions[cut:])
		h = append(h, oneOf(g.Rand, History{older, newer}, History{older, newer}, History{newer, older})...)
	default:
		work(2 + g.IntN(3))
		h = append(h, g.undo(transactions))
		if g.IntN(3) == 0 {
			work(g.IntN(4))
			h = append(h, g.undo(transactions))
		}
	}
	return h
}

// some returns a subset that is not empty.
func (g *generator) some(steps []int) (subset []int) {
	for len(subset) == 0 {
		subset = slices.DeleteFunc(slices.Clone(steps), func(int) bool { return g.IntN(2) == 0 })
	}
	return subset
}

// undo selects some of the candidates.
func (g *generator) undo(candidates []int) Step {
	return Step{Recovery: &Recovery{
		Selected:         g.some(candidates),
		Merge:            g.IntN(3) > 0,
		EmptyNewTables:   g.theme == Dumps || g.theme == Mixed,
		SkipConflicts:    g.policy == SkipConflicts,
		SkipTransactions: g.policy == SkipTransactions,
	}}
}

func (g *generator) rescue(before int) Step {
	tables := oneOf(g.Rand, []Table{Parent, Child}, []Table{Parent, Child}, []Table{Parent, Child}, []Table{Child})
	return Step{Recovery: &Recovery{Selected: []int{before}, Rescue: true, Append: tables, SkipConflicts: g.policy != Stop}}
}

// begin starts a history, and returns its first step.
func (g *generator) begin() Step {
	g.updates = nil
	for table := range tableCount {
		for i := range keys {
			g.dump[table][i] = g.insert(table, i+1)
		}
	}
	first := Step{Statements: slices.Concat(g.load(Parent), g.load(Child))}
	switch g.theme {
	case Dumps:
		first.Layouts[Parent] = oneOf(g.Rand, Simple, Numbered, Numbered)
		first.Layouts[Child] = oneOf(g.Rand, Simple, Numbered)
	case Partitions:
		first.Layouts[Parent] = oneOf(g.Rand, Simple, PartitionedByKey)
		first.Layouts[Child] = oneOf(g.Rand, PartitionedByKey, PartitionedByValue)
	case Mixed, Appends:
		first.Layouts[Parent] = oneOf(g.Rand, Simple, Simple, Numbered, PartitionedByKey)
		first.Layouts[Child] = oneOf(g.Rand, Simple, Simple, PartitionedByKey, PartitionedByValue)
	}
	return first
}

// fill gives the transactions of an outline their statements.
func (g *generator) fill(outline History) History {
	h := slices.Clone(outline)
	h[0] = g.begin()
	for i := 1; i < len(h); i++ {
		if h[i].Recovery == nil {
			h[i].Statements = g.transaction()
		}
	}
	if g.theme == DroppedTable {
		h[1].Statements = []Statement{{Kind: DropChild, Table: Child}}
		h[3].Statements = append(h[3].Statements, g.load(Parent)...)
	}
	if g.theme == Dumps || (g.theme == Mixed && g.IntN(3) == 0) {
		// The dump is mostly where the first accident begins, but may be anywhere before its undo.
		undo := slices.IndexFunc(h, func(s Step) bool { return s.Recovery != nil })
		accident := h[undo].Recovery.Selected[0]
		step := oneOf(g.Rand, accident, accident, 1+g.IntN(undo-1))
		h[step].Statements = slices.Concat([]Statement{{Kind: Recreate}}, g.load(Parent), g.load(Child))
	}
	return h
}

func (g *generator) transaction() (statements []Statement) {
	for range 1 + g.IntN(2) {
		table := oneOf(g.Rand, Parent, Parent, Child)
		actions := slices.Concat(g.ordinaryActions(table), g.themeActions(table))
		statements = append(statements, oneOf(g.Rand, actions...)...)
	}
	for _, s := range statements {
		if s.Kind == Update && s.Column != keyColumn {
			g.updates = append(g.updates, s)
		}
	}
	return statements
}

// ordinaryActions returns what a transaction of any theme may do next. An action that is listed twice is twice as likely.
func (g *generator) ordinaryActions(table Table) [][]Statement {
	key := g.key()
	column := 1 + g.IntN(2)
	updateAll := g.update(table, 0, column)
	updateOne := g.update(table, key, column)
	repeated := updateOne // the statement that an earlier one was meant to be, which mostly changes nothing
	if len(g.updates) > 0 {
		repeated = oneOf(g.Rand, g.updates...)
		repeated.Row = Row{key}
	}
	deleteOne := Statement{Kind: Delete, Table: table, Row: Row{key}}
	return [][]Statement{
		{updateAll}, {updateAll}, {updateOne}, {repeated},
		{g.update(table, key, keyColumn)},
		{g.insert(table, key)},
		{deleteOne},
		{deleteOne, g.insert(table, key)},
		{g.empty(table)},
		g.load(table),
		append([]Statement{g.empty(table)}, g.load(table)...),
		{{Kind: oneOf(g.Rand, Cluster, Rewrite, Renumber), Table: table}},
	}
}

func (g *generator) themeActions(table Table) [][]Statement {
	migrate := func(kind Kind) Statement { return Statement{Kind: kind, Table: table, Value: g.IntN(2)} }
	deleteOne := Statement{Kind: Delete, Table: table, Row: Row{g.key()}}
	migrations := [][]Statement{
		{deleteOne}, {deleteOne},
		{migrate(Convert)}, {migrate(Convert)}, {migrate(Rewrite)},
		{migrate(AddColumn)}, {migrate(AddColumn), migrate(Cluster)},
		{migrate(SwapNames)},
	}
	rekey := g.update(table, g.key(), keyColumn)
	vacate := Statement{Kind: Delete, Table: table, Row: Row{rekey.Value}}
	moves := [][]Statement{
		{vacate, rekey},
		{g.update(Child, g.key(), keyColumn)},
		{g.update(Child, g.key(), migratedColumn)},
		{g.update(Child, 0, migratedColumn)},
	}
	switch g.theme {
	case Returns:
		return slices.Repeat([][]Statement{{g.empty(table)}, slices.Concat(g.load(Parent), g.load(Child))}, 6)
	case Migrations:
		return slices.Repeat(migrations, 2)
	case DroppedColumns:
		return slices.Repeat([][]Statement{{deleteOne}, {migrate(DropColumn)}}, 4)
	case Partitions:
		return slices.Repeat(moves, 2)
	case Mixed, Appends:
		return slices.Concat(migrations, moves)
	}
	return nil
}

// load inserts most keys: mostly with the values of the history's dump, and otherwise with any.
func (g *generator) load(table Table) (statements []Statement) {
	for i, dumped := range g.dump[table] {
		if g.IntN(5) > 0 {
			statements = append(statements, oneOf(g.Rand, dumped, dumped, g.insert(table, i+1)))
		}
	}
	return statements
}

func (g *generator) empty(table Table) Statement {
	return Statement{Kind: oneOf(g.Rand, Delete, Truncate), Table: table}
}

func (g *generator) insert(table Table, key int) Statement {
	return Statement{Kind: Insert, Table: table, Row: Row{key, g.value(table, 1), g.value(table, 2)}}
}

func (g *generator) update(table Table, key, column int) Statement {
	return Statement{Kind: Update, Table: table, Row: Row{key}, Column: column, Value: g.value(table, column)}
}

func (g *generator) key() int { return 1 + g.IntN(keys) }

func (g *generator) value(table Table, column int) int {
	if column == keyColumn || (table == Child && column == parentColumn) {
		return g.key()
	}
	return g.IntN(values)
}

package undomodel

// This file has the state of a history: its lives and their writes.

import "slices"

// state is a row's columns and whether it exists. A deleted row keeps its last values. A child has the identity of its
// parent in place of the key.
type state [4]int

const existence = 3 // 1 or 0

func (s state) exists() bool { return s[existence] == 1 }

// write is the net change that a transaction made to one element of a state. One that is known to be undone is removed.
type write struct {
	step          int
	before, after int  // equal if an update changed nothing
	migration     bool // only DDL made it
	perhapsUndone bool // an undo selected it, and the tables cannot show whether that took it back
}

// life is a row. Its identity is its index in Model.lives.
type life struct {
	table   Table
	now     state
	writes  [len(state{})][]write
	touched []int // the steps that stored or removed a version of it, even without a change
	renewed []int // the steps that both deleted it and inserted it again, which is no net write
	stored  []Row // its committed versions
	seen    int   // Model.versions when it last existed
}

// set gives a life another state, and records w for each element that changes.
func (l *life) set(next state, w write) {
	for element, value := range next {
		if value != l.now[element] {
			l.push(element, value, w)
		}
	}
}

func (l *life) push(element, value int, w write) {
	w.before = l.now[element]
	w.after = value
	l.writes[element] = append(l.writes[element], w)
	l.now[element] = value
}

// migration is a statement that changed the values of all rows of a table.
type migration struct {
	step  int
	table Table
	kind  Kind // Renumber, Convert or DropColumn
}

// apply changes the columns of a Row or a state.
func (m migration) apply(columns []int) {
	switch m.kind {
	case Renumber:
		columns[keyColumn] = keys + 1 - columns[keyColumn]
	case Convert:
		columns[migratedColumn] = (columns[migratedColumn] + 1) % values
	case DropColumn:
		columns[migratedColumn] = null
	}
}

// Model is the state of one history. The zero value has empty tables of the layout Simple.
type Model struct {
	// Evidence is what the pages would show of the last commit.
	Evidence [tableCount]Evidence
	// RowByRow is for a subject that sees only the life of each row, and so cannot know what an earlier undo decided about
	// a row that it did not write.
	RowByRow bool

	lives        []*life
	definitions  [tableCount]definition
	childDropped bool
	migrations   []migration
	before       [][]state // for each step so far, the states of all lives when it began
	attempted    []int     // the steps that undos have selected, without stopping or leaving them out
	obstructed   bool      // something stood in the way of a recovery
	versions     int       // counts the calls of store

	usedKeys [tableCount][keys + 1]bool
	unusual  bool // see Plain
}

// Evidence is what a transaction did to a table, without the identities of rows. Rows that it lacks were removed.
type Evidence struct {
	Rows       []Tuple
	Renumbered bool // the keys were rewritten, so no row has a known origin
}

// Tuple is a row after a transaction.
type Tuple struct {
	Row
	Origin  int // the key of the row from which updates and copies lead to it, or 0
	Written bool
}

// Create gives the tables of a new model their layouts, and returns the SQL that creates them.
func (m *Model) Create(layouts [tableCount]Layout) (sql string) {
	for table := range tableCount {
		m.definitions[table].layout = layouts[table]
		sql += m.definitions[table].create(table)
	}
	return sql
}

// Plain reports whether no key has been used twice, no table has been rewritten or altered, and nothing undone.
func (m *Model) Plain() bool { return !m.unusual }

// beginStep records the states before a transaction or a recovery.
func (m *Model) beginStep() { m.before = append(m.before, m.states()) }

func (m *Model) states() (states []state) {
	for _, l := range m.lives {
		states = append(states, l.now)
	}
	return states
}

// store records that a row exists after a step.
func (m *Model) store(l *life, r Row) {
	m.versions++
	l.seen = m.versions
	l.stored = append(l.stored, r)
}

// row returns a life as its table shows it, given the states of all lives.
func (m *Model) row(states []state, identity int) Row {
	r := Row(states[identity][:existence])
	if m.lives[identity].table == Child {
		r[parentColumn] = states[r[parentColumn]][keyColumn]
	}
	return r
}

// Tables returns the rows that exist.
func (m *Model) Tables() Tables { return m.tablesOf(m.states()) }

func (m *Model) tablesOf(states []state) (tables Tables) {
	for i, s := range states {
		if s.exists() {
			table := m.lives[i].table
			tables[table] = append(tables[table], m.row(states, i))
		}
	}
	for _, rows := range tables {
		slices.SortFunc(rows, func(a, b Row) int { return a[keyColumn] - b[keyColumn] })
	}
	return tables
}

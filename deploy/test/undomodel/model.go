package undomodel

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// state is a row's columns and whether it exists. A deleted row keeps its last values. A child has the identity of its
// parent in place of the key.
type state [4]int

const existence = 3 // 1 or 0

func (s state) exists() bool { return s[existence] == 1 }

// write is the net change that a transaction made to one element of a state.
type write struct {
	step   int
	before int
	undone bool
}

// life is a row. Its identity is its index in Model.lives.
type life struct {
	table   Table
	now     state
	writes  [len(state{})][]write
	touched []int // the steps that stored or removed a version of it, even without a change
	stored  []Row // its committed versions
	seen    int   // Model.versions when it last existed
}

func (l *life) set(step int, next state) {
	for i := range next {
		if next[i] != l.now[i] {
			l.writes[i] = append(l.writes[i], write{step: step, before: l.now[i]})
		}
	}
	l.now = next
}

// Model is the state of one history. The zero value has empty tables.
type Model struct {
	// Evidence is what the pages would show of the last commit.
	Evidence [tableCount]Evidence

	unusual bool // see Plain

	lives        []*life
	versions     int // counts the calls of store
	usedKeys     [tableCount][keys + 1]bool
	childDropped bool
	recovered    bool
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

// Plain reports whether no key has been used twice, and no table has been rewritten.
func (m *Model) Plain() bool { return !m.unusual }

// version is a row within a transaction.
type version struct {
	Row
	life    *life // nil if the transaction inserted it
	touched bool
}

// transaction applies statements as PostgreSQL does.
type transaction struct {
	*Model
	tables     [tableCount]map[int]*version // by key
	renumbered [tableCount]bool             // an odd number of times, while it had rows
	sql        strings.Builder
}

// Commit applies the statements of a step, and returns their SQL.
func (m *Model) Commit(step int, statements []Statement) string {
	tx := &transaction{Model: m, tables: [tableCount]map[int]*version{{}, {}}}
	for _, l := range m.lives {
		if l.now.exists() {
			tx.tables[l.table][l.now[keyColumn]] = &version{Row: m.row(l), life: l}
		}
	}
	for _, s := range statements {
		if s.Table == Parent || !m.childDropped {
			tx.execute(s)
		}
	}
	for table := range tableCount {
		tx.commitTable(step, table)
	}
	return tx.sql.String()
}

// store records that a row exists after a step.
func (m *Model) store(l *life, r Row) {
	m.versions++
	l.seen = m.versions
	l.stored = append(l.stored, r)
}

func (m *Model) row(l *life) Row {
	r := Row(l.now[:existence])
	if l.table == Child {
		r[parentColumn] = m.lives[r[parentColumn]].now[keyColumn]
	}
	return r
}

// Tables is the contents of both tables, in the order of their keys.
type Tables [tableCount][]Row

// Equal reports whether both have the same rows.
func (t Tables) Equal(other Tables) bool { return slices.EqualFunc(t[:], other[:], slices.Equal) }

// Tables returns the rows that exist.
func (m *Model) Tables() (tables Tables) {
	for _, l := range m.lives {
		if l.now.exists() {
			tables[l.table] = append(tables[l.table], m.row(l))
		}
	}
	for _, rows := range tables {
		slices.SortFunc(rows, func(a, b Row) int { return a[keyColumn] - b[keyColumn] })
	}
	return tables
}

func (tx *transaction) execute(s Statement) {
	rows := tx.tables[s.Table]
	tx.unusual = tx.unusual || s.Kind >= Cluster
	switch s.Kind {
	case Insert:
		if tx.admits(s.Table, keyColumn, s.Row[keyColumn]) && tx.admits(s.Table, parentColumn, s.Row[parentColumn]) {
			tx.put(s.Table, &version{Row: s.Row, touched: true})
			fmt.Fprintf(&tx.sql, "insert into %s values (%d, %d, %d); ", s.Table, s.Row[0], s.Row[1], s.Row[2])
		}
	case Update:
		if tx.admits(s.Table, s.Column, s.Value) {
			tx.update(s)
			fmt.Fprintf(&tx.sql, "update %s set %s = %d%s; ", s.Table, [...]string{"id", "a", "b"}[s.Column], s.Value, s.where())
		}
	case Delete:
		maps.DeleteFunc(rows, func(key int, _ *version) bool { return s.selects(key) })
		fmt.Fprintf(&tx.sql, "delete from %s%s; ", s.Table, s.where())
	case Truncate:
		clear(rows)
		fmt.Fprintf(&tx.sql, "truncate %s cascade; ", s.Table)
	case DropChild:
		clear(rows)
		tx.childDropped = true
		tx.sql.WriteString("drop table child; ")
	case Cluster:
		fmt.Fprintf(&tx.sql, "cluster %s using %[1]s_pkey; ", s.Table)
	case Rewrite:
		fmt.Fprintf(&tx.sql, "alter table %s alter b type int using b + 0; ", s.Table)
	case Renumber:
		tx.renumber(s.Table)
	}
	maps.DeleteFunc(tx.tables[Child], func(_ int, v *version) bool { return tx.tables[Parent][v.Row[parentColumn]] == nil })
}

func (s Statement) selects(key int) bool { return s.Row[keyColumn] == 0 || s.Row[keyColumn] == key }

func (s Statement) where() string {
	if s.Row[keyColumn] == 0 {
		return ""
	}
	return fmt.Sprint(" where id = ", s.Row[keyColumn])
}

// admits reports whether the constraints allow a new value.
func (tx *transaction) admits(table Table, column, value int) bool {
	switch {
	case column == keyColumn:
		return tx.tables[table][value] == nil
	case table == Child && column == parentColumn:
		return tx.tables[Parent][value] != nil
	}
	return true
}

func (tx *transaction) put(table Table, v *version) {
	key := v.Row[keyColumn]
	tx.tables[table][key] = v
	tx.unusual = tx.unusual || tx.usedKeys[table][key]
	tx.usedKeys[table][key] = true
}

func (tx *transaction) update(s Statement) {
	for key, v := range maps.Clone(tx.tables[s.Table]) {
		if !s.selects(key) {
			continue
		}
		v.Row[s.Column] = s.Value
		v.touched = true
		if s.Column != keyColumn {
			continue
		}
		delete(tx.tables[s.Table], key)
		tx.put(s.Table, v)
		for _, child := range tx.tables[Child] {
			if s.Table == Parent && child.Row[parentColumn] == key {
				child.Row[parentColumn] = s.Value
				child.touched = true
			}
		}
	}
}

func reversed(key int) int { return keys + 1 - key }

func (tx *transaction) renumber(table Table) {
	rows := tx.tables[table]
	if len(rows) == 0 { // it would leave no trace of what it means for deleted rows
		return
	}
	if table == Parent && len(tx.tables[Child]) > 0 {
		tx.execute(Statement{Kind: Delete, Table: Child})
	}
	tx.tables[table] = map[int]*version{}
	for key, v := range rows {
		v.Row[keyColumn] = reversed(key)
		v.touched = true
		tx.put(table, v)
	}
	tx.renumbered[table] = !tx.renumbered[table]
	fmt.Fprintf(&tx.sql, "alter table %s alter id type int using %d - id; ", table, keys+1)
}

// commitTable records the net change of each row. The parents come first, so that the children find their identities.
func (tx *transaction) commitTable(step int, table Table) {
	tx.Evidence[table] = Evidence{Renumbered: tx.renumbered[table]}
	present := map[*life]bool{}
	for _, v := range tx.tables[table] {
		present[v.life] = true
	}
	for _, key := range slices.Sorted(maps.Keys(tx.tables[table])) {
		v := tx.tables[table][key]
		tuple := Tuple{Row: v.Row, Written: v.touched}
		if v.life != nil && !tx.renumbered[table] {
			tuple.Origin = v.life.now[keyColumn]
		}
		tx.Evidence[table].Rows = append(tx.Evidence[table].Rows, tuple)
		next := state{v.Row[0], v.Row[1], v.Row[2], 1}
		if table == Child {
			next[parentColumn] = slices.Index(tx.lives, tx.tables[Parent][v.Row[parentColumn]].life)
		}
		if v.life == nil {
			v.life = tx.identify(table, v.Row, next, present)
			present[v.life] = true
		}
		v.life.set(step, next)
		tx.store(v.life, v.Row)
		if v.touched {
			v.life.touched = append(v.life.touched, step)
		}
	}
	for _, l := range tx.lives {
		if l.table != table || present[l] {
			continue
		}
		next := l.now
		next[existence] = 0
		if tx.renumbered[table] { // a deleted row may return only under its new key
			next[keyColumn] = reversed(next[keyColumn])
		}
		if next != l.now {
			l.set(step, next)
			l.touched = append(l.touched, step)
		}
	}
}

// identify returns the life of an inserted row: that of the last removed row with equal values and the same parent, or
// else a new one.
func (m *Model) identify(table Table, row Row, inserted state, present map[*life]bool) *life {
	for _, l := range slices.SortedFunc(slices.Values(m.lives), func(a, b *life) int { return b.seen - a.seen }) {
		if l.table == table && !present[l] && l.stored[len(l.stored)-1] == row && Row(l.now[:existence]) == Row(inserted[:existence]) {
			return l
		}
	}
	l := &life{table: table, now: inserted}
	l.now[existence] = 0
	m.lives = append(m.lives, l)
	return l
}

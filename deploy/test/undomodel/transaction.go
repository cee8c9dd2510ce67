package undomodel

// This file runs the statements of a transaction as PostgreSQL does, and records their net effect on each life.

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// version is a row within a transaction.
type version struct {
	Row
	life     *life // nil if the transaction inserted it
	written  bool  // by an insert, an update or a cascade
	migrated bool
	changed  []int // the columns that updates gave other values, even if they changed back
}

func (v *version) assign(column, value int) {
	if v.Row[column] != value {
		v.changed = append(v.changed, column)
	}
	v.Row[column] = value
	v.written = true
}

type transaction struct {
	*Model
	step       int
	tables     [tableCount]map[int]*version // by key
	renumbered [tableCount]bool             // an odd number of times
	sql        strings.Builder
}

// Commit applies the statements of a step, and returns their SQL. Each step must go to Commit or Judge, in order.
func (m *Model) Commit(step int, statements []Statement) string {
	m.beginStep()
	return m.transact(step, statements)
}

func (m *Model) transact(step int, statements []Statement) string {
	tx := &transaction{Model: m, step: step, tables: [tableCount]map[int]*version{{}, {}}}
	for i, l := range m.lives {
		if l.now.exists() {
			tx.tables[l.table][l.now[keyColumn]] = &version{Row: m.row(m.before[step], i), life: l}
		}
	}
	for _, s := range statements {
		if s.Table == Parent || !m.childDropped {
			tx.execute(s)
		}
	}
	for table := range tableCount {
		tx.commitTable(table)
	}
	return tx.sql.String()
}

func (tx *transaction) execute(s Statement) {
	if !tx.definitions[s.Table].allows(s) {
		return
	}
	rows := tx.tables[s.Table]
	tx.unusual = tx.unusual || s.Kind >= Cluster
	switch s.Kind {
	case Insert:
		tx.insert(s.Table, s.Row)
	case Update:
		tx.update(s)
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
	case Recreate:
		clear(tx.tables[Parent])
		tx.sql.WriteString("drop table child, parent; " + tx.definitions[Parent].create(Parent) + tx.definitions[Child].create(Child))
	default:
		tx.migrate(s)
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

func (tx *transaction) insert(table Table, r Row) {
	if !tx.admits(table, keyColumn, r[keyColumn]) || !tx.admits(table, parentColumn, r[parentColumn]) {
		return
	}
	if tx.definitions[table].dropped {
		r[migratedColumn] = null
	}
	tx.put(table, &version{Row: r, written: true})
	tx.sql.WriteString(tx.definitions[table].insert(table, r))
}

func (tx *transaction) update(s Statement) {
	if !tx.admits(s.Table, s.Column, s.Value) {
		return
	}
	for key, v := range maps.Clone(tx.tables[s.Table]) {
		if !s.selects(key) {
			continue
		}
		v.assign(s.Column, s.Value)
		if s.Column != keyColumn {
			continue
		}
		delete(tx.tables[s.Table], key)
		tx.put(s.Table, v)
		if s.Table == Parent {
			tx.cascade(key, s.Value)
		}
	}
	tx.sql.WriteString(tx.definitions[s.Table].update(s))
}

// cascade has the children follow their parent to a new key. Those of a partitioned parent are deleted first, since
// PostgreSQL 14 would delete them in a move, and later versions would not.
func (tx *transaction) cascade(from, to int) {
	partitioned := tx.definitions[Parent].partitioned()
	if partitioned {
		fmt.Fprintf(&tx.sql, "delete from child where %s = %d; ", tx.definitions[Child].name(parentColumn), from)
	}
	for _, child := range tx.tables[Child] {
		if child.Row[parentColumn] == from && !partitioned {
			child.assign(parentColumn, to)
		}
	}
}

func (tx *transaction) migrate(s Statement) {
	if s.Kind == Renumber && s.Table == Parent && len(tx.tables[Child]) > 0 {
		tx.execute(Statement{Kind: Delete, Table: Child})
	}
	d := &tx.definitions[s.Table]
	tx.sql.WriteString(d.migration(s))
	switch s.Kind {
	case AddColumn:
		d.added = true
	case SwapNames:
		d.swapped = !d.swapped
	case DropColumn:
		d.dropped = true
		tx.convertRows(s)
	case Renumber:
		tx.renumbered[s.Table] = !tx.renumbered[s.Table]
		tx.convertRows(s)
	case Convert:
		tx.convertRows(s)
	}
}

func (tx *transaction) convertRows(s Statement) {
	m := migration{tx.step, s.Table, s.Kind}
	tx.migrations = append(tx.migrations, m)
	rows := tx.tables[s.Table]
	tx.tables[s.Table] = map[int]*version{}
	for _, v := range rows {
		m.apply(v.Row[:])
		v.migrated = true
		tx.put(s.Table, v)
	}
}

// commitTable records the net change of each row. The parents come first, so that the children find their identities.
func (tx *transaction) commitTable(table Table) {
	tx.Evidence[table] = Evidence{Renumbered: tx.renumbered[table]}
	present := map[*life]bool{}
	for _, v := range tx.tables[table] {
		present[v.life] = true
	}
	for _, key := range slices.Sorted(maps.Keys(tx.tables[table])) {
		v := tx.tables[table][key]
		tuple := Tuple{Row: v.Row, Written: v.written || v.migrated}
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
			if v.life.now.exists() {
				v.life.renewed = append(v.life.renewed, tx.step)
			}
		} else if v.written && v.Row == v.life.lastStored() {
			tx.commitUnchanged(v)
		}
		v.life.set(next, write{step: tx.step, migration: !v.written})
		tx.store(v.life, v.Row)
		if tuple.Written {
			v.life.touched = append(v.life.touched, tx.step)
		}
	}
	for _, l := range tx.lives {
		if l.table == table && !present[l] {
			tx.commitAbsent(l)
		}
	}
}

func (l *life) lastStored() Row { return l.stored[len(l.stored)-1] }

// commitUnchanged records updates that left a row as it was. If they changed no value, they may have meant any column,
// so they write all. Otherwise they write those that changed and changed back.
func (tx *transaction) commitUnchanged(v *version) {
	for column := range v.Row {
		dropped := column == migratedColumn && tx.definitions[v.life.table].dropped
		if !dropped && (len(v.changed) == 0 || slices.Contains(v.changed, column)) {
			v.life.push(column, v.life.now[column], write{step: tx.step})
		}
	}
}

// commitAbsent records that a row is deleted, and what the transaction's migrations would have made of it.
func (tx *transaction) commitAbsent(l *life) {
	before := l.now
	if l.now.exists() {
		l.push(existence, 0, write{step: tx.step})
	}
	next := l.now
	for _, m := range tx.migrations {
		if m.step == tx.step && m.table == l.table {
			m.apply(next[:])
		}
	}
	l.set(next, write{step: tx.step, migration: true})
	if next != before {
		l.touched = append(l.touched, tx.step)
	}
}

// identify returns the life of an inserted row: that of the last removed row with equal values and the same parent, or
// else a new one.
func (m *Model) identify(table Table, row Row, inserted state, present map[*life]bool) *life {
	for _, l := range slices.SortedFunc(slices.Values(m.lives), func(a, b *life) int { return b.seen - a.seen }) {
		if l.table == table && !present[l] && l.lastStored() == row && Row(l.now[:existence]) == Row(inserted[:existence]) {
			return l
		}
	}
	l := &life{table: table, now: inserted}
	l.now[existence] = 0
	m.lives = append(m.lives, l)
	return l
}

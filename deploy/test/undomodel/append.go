package undomodel

// This file judges rescue --append. Its target is the moment before the selected step. It may only add lives that
// existed then and are gone now, with their values of then as the later migrations would have left them.

import (
	"fmt"
	"slices"
)

// appended is a rescue that has committed, while it is judged.
type appended struct {
	*Model
	target int
	after  []state // of all lives, with the added rows that have been explained so far
}

// judgeAppend returns the fault of an outcome, or else adopts it. For later undos, the rescue is an ordinary transaction.
func (m *Model) judgeAppend(r Recovery, o Outcome) (fault string) {
	a := &appended{Model: m, target: r.Selected[0], after: m.states()}
	before := m.Tables()
	var inserts []Statement
	for table := range tableCount {
		added := slices.DeleteFunc(slices.Clone(o.Tables[table]), func(r Row) bool { return slices.Contains(before[table], r) })
		if len(before[table])+len(added) != len(o.Tables[table]) {
			return "existing rows were changed"
		}
		for _, row := range added {
			if !slices.Contains(r.Append, table) || !a.explain(table, row) {
				return fmt.Sprintf("%s %v is none of the lost rows", table, row)
			}
			inserts = append(inserts, Statement{Kind: Insert, Table: table, Row: row})
		}
	}
	for i, old := range m.before[a.target] {
		l := m.lives[i]
		missing := old.exists() && !a.after[i].exists() && slices.Contains(r.Append, l.table)
		if missing && !o.report().names(l) && !slices.Contains(o.Tables[l.table], m.row(m.before[a.target], i)) {
			return fmt.Sprintf("%s %v is neither rescued nor reported", l.table, l.lastStored())
		}
	}
	m.transact(len(m.before)-1, inserts)
	return ""
}

// explain finds a lost life for an added row, and reports whether there is one.
func (a *appended) explain(table Table, row Row) bool {
	for i, old := range a.before[a.target] {
		if a.lives[i].table != table || !old.exists() || a.after[i].exists() {
			continue
		}
		s := state{row[0], row[1], row[2], 1}
		if table == Child {
			s[parentColumn] = old[parentColumn]
		}
		if slices.Contains(a.migrated(table, old), s) && (table == Parent || a.holds(old[parentColumn], row[parentColumn])) {
			a.after[i] = s
			return true
		}
	}
	return false
}

// holds reports whether a key belongs to a parent, or to a row with the values of that parent.
func (a *appended) holds(parent, key int) bool {
	for i, s := range a.after {
		if a.lives[i].table == Parent && s.exists() && s[keyColumn] == key {
			return i == parent || a.lives[parent].hasHad(s)
		}
	}
	return false
}

// migrated returns what the migrations since the target make of a state. One that an undo selected may count or not.
func (a *appended) migrated(table Table, old state) []state {
	forms := []state{old}
	for _, m := range a.migrations {
		if m.table != table || m.step < a.target {
			continue
		}
		unchanged := slices.Clone(forms)
		for i := range forms {
			m.apply(forms[i][:])
		}
		if slices.Contains(a.attempted, m.step) {
			forms = append(forms, unchanged...)
		}
	}
	return forms
}

// afterAppend returns the states after a complete rescue, if no migration has changed values since its target, and the
// rows that are left of then are unchanged.
func (m *Model) afterAppend(r Recovery) (after []state, ok bool) {
	target := r.Selected[0]
	after = m.states()
	for i, old := range m.before[target] {
		if !old.exists() || !slices.Contains(r.Append, m.lives[i].table) {
			continue
		}
		if after[i].exists() && after[i] != old {
			return nil, false
		}
		after[i] = old
	}
	return after, !slices.ContainsFunc(m.migrations, func(m migration) bool { return m.step >= target })
}

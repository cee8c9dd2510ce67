package undomodel

// This file writes the SQL that depends on how a table is defined.
//
// Two columns are not part of a Row, because their right values are always known: number repeats the key as a text, and
// added has the value that existing rows got when it was added.

import (
	"fmt"
	"strings"
)

// Layout is how a table is created.
type Layout int

// The layouts.
const (
	Simple             Layout = iota
	Numbered                  // has a second unique key, in which a stranger with the same key agrees too
	PartitionedByKey          // a new key may move a row
	PartitionedByValue        // b is part of the primary key, and a new value may move a row; only for children
)

const (
	addedValue   = 7
	laterDefault = 8
)

// definition is a table as the migrations so far have left it.
type definition struct {
	layout                  Layout
	swapped, added, dropped bool // by SwapNames, AddColumn and DropColumn
}

// name returns the present name of a column of Row.
func (d definition) name(column int) string {
	if d.swapped {
		return [...]string{"id", "b", "a"}[column]
	}
	return [...]string{"id", "a", "b"}[column]
}

func (d definition) partitioned() bool {
	return d.layout == PartitionedByKey || d.layout == PartitionedByValue
}

// allows reports whether a statement can run on the table.
func (d definition) allows(s Statement) bool {
	switch s.Kind {
	case Update:
		return !d.dropped || s.Column != migratedColumn
	case Rewrite, Convert, DropColumn:
		return !d.dropped && d.layout != PartitionedByValue
	case Renumber:
		return d.layout != PartitionedByKey
	case AddColumn:
		return !d.added
	}
	return true
}

// create returns the statements that create the table. No history calls for them after DropColumn.
func (d definition) create(table Table) string {
	columns := []string{"id int", d.name(1) + " int", d.name(2) + " int"}
	if table == Child {
		columns[parentColumn] += " references parent on update cascade on delete cascade"
	}
	if d.layout == Numbered {
		columns = append(columns, "number varchar(9) unique")
	}
	if d.added {
		columns = append(columns, fmt.Sprint("added int default ", laterDefault))
	}
	head := fmt.Sprintf("create table %s (%s", table, strings.Join(columns, ", "))
	switch d.layout {
	case PartitionedByKey:
		return head + ", primary key (id)) partition by list (id); " + partitions(table, "1, 2", "3, 4")
	case PartitionedByValue:
		return head + fmt.Sprintf(", primary key (id, %s)) partition by list (%[1]s); ", d.name(2)) + partitions(table, "0", "1, 2")
	}
	return head + ", primary key (id)); "
}

func partitions(table Table, lists ...string) (sql string) {
	for i, list := range lists {
		sql += fmt.Sprintf("create table %s_%d partition of %[1]s for values in (%[3]s); ", table, i, list)
	}
	return sql
}

// columns returns the values of a row by the names of their columns, as literals. It leaves out NULLs.
func (d definition) columns(r Row) (names, literals []string) {
	add := func(name, literal string) {
		names = append(names, name)
		literals = append(literals, literal)
	}
	for column, value := range r {
		if value != null {
			add(d.name(column), fmt.Sprint(value))
		}
	}
	if d.layout == Numbered {
		add("number", fmt.Sprintf("'N%d'", r[keyColumn]))
	}
	if d.added {
		add("added", fmt.Sprint(addedValue))
	}
	return names, literals
}

func (d definition) insert(table Table, r Row) string {
	names, literals := d.columns(r)
	return fmt.Sprintf("insert into %s (%s) values (%s); ", table, strings.Join(names, ","), strings.Join(literals, ","))
}

func (d definition) update(s Statement) string {
	assignments := fmt.Sprintf("%s = %d", d.name(s.Column), s.Value)
	if d.layout == Numbered && s.Column == keyColumn {
		assignments += fmt.Sprintf(", number = 'N%d'", s.Value)
	}
	return fmt.Sprintf("update %s set %s%s; ", s.Table, assignments, s.where())
}

// migration returns the SQL of a statement whose kind is from Cluster through DropColumn.
func (d definition) migration(s Statement) string {
	alter := func(action string) string { return fmt.Sprintf("alter table %s %s; ", s.Table, action) }
	b := d.name(migratedColumn)
	newType := [...]string{"int", "bigint"}[s.Value]
	switch s.Kind {
	case Rewrite:
		return alter(fmt.Sprintf("alter %s type %s using %[1]s + 0", b, newType))
	case Convert:
		return alter(fmt.Sprintf("alter %s type %s using (%[1]s + 1) %% %[3]d", b, newType, values))
	case Renumber:
		action := fmt.Sprintf("alter id type int using %d - id", keys+1)
		if d.layout == Numbered {
			action += fmt.Sprintf(", alter number type varchar(9) using 'N' || %d - id", keys+1)
		}
		return alter(action)
	case AddColumn:
		return alter(fmt.Sprint("add added int default ", addedValue)) + alter(fmt.Sprint("alter added set default ", laterDefault))
	case SwapNames:
		return alter("rename a to c") + alter("rename b to a") + alter("rename c to b")
	case DropColumn:
		return alter("drop " + b)
	}
	if d.partitioned() { // a transaction cannot cluster the whole tree
		return fmt.Sprintf("cluster %s_1 using %[1]s_1_pkey; ", s.Table)
	}
	return fmt.Sprintf("cluster %s using %[1]s_pkey; ", s.Table)
}

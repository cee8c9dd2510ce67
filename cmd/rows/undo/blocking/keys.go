package blocking

import (
	"hash/maphash"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/wal/pg"
)

// This file finds the transactions that block each other through different rows, by a unique index or a foreign key.
//
// A row takes a unique value when it gets it, and releases the value when it is deleted or gets another. Likewise, a
// child refers to a value and abandons it. Suppose that A deletes user 1, and B inserts another user 1. A has released
// the value, and B has taken it. If B stays, the value is occupied, and A cannot be undone.

// value is a hash of a unique key's table, columns and texts. A child has the value of the parent that it refers to.
type value uint64

// keyChanges is what a transaction did to the values of keys.
type keyChanges struct {
	taken, released     []value // by the rows that have them in a unique index
	referred, abandoned []value // by children
}

// add records a write to a table.
func (k *keyChanges) add(f *Findings, table *rowchange.Table, w rowchange.Write) {
	for _, key := range f.Unique {
		// A key that refers to itself has the same hash as the references of its children.
		itself := Reference{Child: key, Parent: key}
		if before, after := itself.valueIn(table, w.Old), itself.valueIn(table, w.New); before != after {
			k.released = appendValue(k.released, before)
			k.taken = appendValue(k.taken, after)
		}
	}
	for _, r := range f.References {
		if before, after := r.valueIn(table, w.Old), r.valueIn(table, w.New); before != after {
			k.abandoned = appendValue(k.abandoned, before)
			k.referred = appendValue(k.referred, after)
		}
	}
}

const noValue value = 0

func appendValue(list []value, v value) []value {
	if v == noValue {
		return list
	}
	return append(list, v)
}

var seed = maphash.MakeSeed()

// valueIn returns the value to which a row refers. That is noValue if the row is nil, is no child, or has a NULL in the key.
// The hashes of the columns are summed, since a foreign key may list them in another order than the parent's index.
func (r Reference) valueIn(table *rowchange.Table, row [][]byte) (sum value) {
	type field struct {
		table  pg.Oid
		column int
		text   string
	}
	top := table.Top()
	if top.OID != r.Child.Table || len(row) != len(top.Columns) {
		return noValue
	}
	for n, number := range r.Child.Columns {
		i := slices.IndexFunc(top.Columns, func(c rowchange.Column) bool { return c.Number == number })
		if i < 0 || row[i] == nil {
			return noValue
		}
		sum += value(maphash.Comparable(seed, field{r.Parent.Table, r.Parent.Columns[n], string(row[i])}))
	}
	return sum
}

// occupancy says whether a row has a unique value.
type occupancy byte

const (
	undecided occupancy = iota // no transaction that stays has taken or released it
	occupied
	vacant
)

// keyState is the state in which the transactions that stay leave the keys.
type keyState struct {
	values   map[value]occupancy
	children map[value]int // the references that they added, less those that they removed
}

// keep adds the changes of a transaction that stays, and that is older than all added so far. The newest change of a value
// decides. If one transaction both released and took a value, it passed that to another row.
func (s keyState) keep(k *keyChanges) {
	for _, v := range k.taken {
		s.decide(v, occupied)
	}
	for _, v := range k.released {
		s.decide(v, vacant)
	}
	for _, v := range k.referred {
		s.children[v]++
	}
	for _, v := range k.abandoned {
		s.children[v]--
	}
}

// decide sets the occupancy of a value, unless a newer change has done so.
func (s keyState) decide(v value, o occupancy) {
	if s.values[v] == undecided {
		s.values[v] = o
	}
}

// blocks reports whether reverting the changes of an older transaction would violate a constraint.
func (s keyState) blocks(k *keyChanges) bool {
	duplicate := slices.ContainsFunc(k.released, func(v value) bool { return s.values[v] == occupied })
	missingParent := slices.ContainsFunc(k.abandoned, func(v value) bool { return s.values[v] == vacant })
	referenced := slices.ContainsFunc(k.taken, func(v value) bool { return s.children[v] > 0 })
	return duplicate || missingParent || referenced
}

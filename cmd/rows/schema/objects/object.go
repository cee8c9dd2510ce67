package objects

import (
	"slices"

	"everpage/wal/pg"
)

// This file defines an object, and compares two of them.

// ID identifies an object as pg_depend does.
type ID struct {
	Class, OID pg.Oid // of its system catalog, and of its row there; a column has those of its table
	Column     int16  // the attnum of a column, and otherwise 0
}

// Object is a row of a system catalog. Its texts are in the database's encoding.
type Object struct {
	ID
	Catalog      *Catalog
	Kind, Label  string // such as "table" and "table public.users"
	Schema, Name string
	Whole        ID   // the relation or type that it is a part of, if any
	Internal     bool // it comes and goes with another object, as a row type or a member of an extension does
	Owner        pg.Oid
	Grants       []Grant

	Inherited bool // a column or a constraint that comes from a parent table, or from the type of a typed table
	Parents   []ID // of a partition or an inheritance child
	Extension ID   // if it is internal only as a member of an extension, or as a part of one
	Invalid   bool // of a constraint: its index is invalid

	Irrecoverable string // why an undo cannot restore it or its data, if so
	Gaps          []Gap  // what is lost with it, and does not return with it

	definition  uint64  // the sum of a hash for each catalog value that defines it, other than its ACL
	nameDigest  uint64  // the share of the name in that
	typed       bool    // of a table: it takes its columns from a type
	constraint  *Object // of an index: the one that it implements
	behavior    uint64  // the same without name, schema, owner and comment; it includes a view's query
	arguments   string  // the argument types of a function, as stored
	rowSecurity [2]bool // enabled, forced
	containers  []ID    // the types and columns whose values can contain its own

	columns []string // of its catalog rows, as far as they were read
	numbers []int32  // the first four bytes of each of those
}

// Number returns a boolean, a "char", an integer or an OID from the object's row, or from that in pg_index. It panics for
// a column that a snapshot does not read.
func (o *Object) Number(column string) int32 { return o.numbers[slices.Index(o.columns, column)] }

// FamilyMember is the kind of an operator's or function's place in an operator family.
const FamilyMember = "member of an operator family"

// Unlogged is a value of Object.Irrecoverable.
const Unlogged = "it is unlogged, so its contents are not in the WAL"

func (o *Object) equal(p *Object) bool {
	return o != nil && p != nil && o.definition == p.definition && slices.Equal(o.Grants, p.Grants)
}

// SameApartFromName reports whether two versions of an object have the same definition. Privileges do not count.
func (o *Object) SameApartFromName(p *Object) bool {
	return o.definition-o.nameDigest == p.definition-p.nameDigest
}

// SharesNamespace reports whether two objects cannot have the same name.
func (o *Object) SharesNamespace(p *Object) bool {
	if o.Catalog.parent != "" && o.Whole != p.Whole {
		return false
	}
	return o.Catalog == p.Catalog && o.Schema == p.Schema && o.arguments == p.arguments
}

package rowhistory

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads from the catalogs what a search for one key needs at one position: the columns, the partitions with
// their files, and the B-tree indexes that can be searched.

// OIDs of system catalogs, access methods, types and collations.
const (
	pgType, pgAttribute, pgClass, pgInherits, pgOpclass pg.Oid = 1247, 1249, 1259, 2611, 2616
	pgDatabase                                          pg.Oid = 1262

	heapMethod, btreeMethod pg.Oid = 2, 403

	typeName, typeInt8, typeInt2, typeInt4, typeText pg.Oid = 19, 20, 21, 23, 25
	typeVarchar, typeUUID, typeAnyEnum, typeJSONB    pg.Oid = 1043, 2950, 3500, 3802

	defaultCollation pg.Oid = 100
)

var le = binary.LittleEndian

// definition is all that the catalogs say about where a table's rows are and how they are stored. A new period begins
// wherever any field differs. inherits and databases are searched for changes that were taken back.
type definition struct {
	columns    []column // without dropped and virtual ones
	tree       []pg.Oid // the table and all its descendants; empty if it does not exist
	leaves     []leaf
	inherits   pg.RelFileLocator // of pg_inherits
	databases  pg.RelFileLocator // of pg_database
	unreadable string            // why, if one of the leaves cannot be read
	// era changes every 2^30 transactions, so that transaction IDs are unambiguous within a period.
	era uint64
}

type column struct {
	tabledef.Attribute
	base  pg.Oid         // Type, unless that is a domain
	shape tabledef.Shape // the enum labels and composite attributes that its text depends on
}

// printsAs reports whether the values of a column have the same text in a later form of it. Within allows the later
// type to have gained enum labels, and nothing else.
func (c column) printsAs(later column) bool {
	return c.Type == later.Type && c.shape.Within(later.shape)
}

// leaf is a table or partition that stores rows.
type leaf struct {
	tabledef.Layout
	oid     pg.Oid
	name    string
	file    pg.RelFileLocator
	source  []int // for each of definition.columns, its position in Attributes
	indexes []index
	toast   stored.Toast
}

// index is a valid B-tree index on all rows.
type index struct {
	file   pg.RelFileLocator
	unique bool
	width  int // the number of key columns
	// columns are its leading columns, as far as they are table columns in the default order of their types.
	columns []indexColumn
}

type indexColumn struct {
	position               int // in leaf.Attributes
	descending, nullsFirst bool
}

func (d *definition) exists() bool { return len(d.tree) > 0 }

func (d *definition) position(number int) int {
	return slices.IndexFunc(d.columns, func(c column) bool { return c.Number == number })
}

func (d *definition) columnNames() []string {
	names := make([]string, len(d.columns))
	for i, c := range d.columns {
		names[i] = c.Name
	}
	return names
}

// printableAt reports whether a clone in which the table has the definition host can print the rows of d. Built-in types
// never change, and PostgreSQL keeps the stored form of any other type for as long as a column uses it.
func (d *definition) printableAt(host *definition) bool {
	for _, c := range d.columns {
		i := host.position(c.Number)
		kept := i >= 0 && c.printsAs(host.columns[i]) && host.columns[i].Collation == c.Collation
		if !kept && (c.Type >= pg.FirstNormalOid || c.Collation > defaultCollation) {
			return false
		}
	}
	return true
}

// class is a row of pg_class.
type class struct {
	relname            string
	file               pg.RelFileLocator
	oid, toast, method pg.Oid
	kind, persistence  byte
}

// catalogScan reads the parts of a definition.
type catalogScan struct{ *tabledef.Scanner }

// define reads the table's definition at an LSN.
//
// The definition is empty if the table or its database does not exist then. A partition may number its columns
// differently from its parent, so each leaf's columns are matched by name and type.
func (r *reader) define(ctx context.Context, at pg.LSN) (*definition, error) {
	cluster, err := r.past.Cluster(ctx, at)
	if err != nil {
		return nil, err
	}
	names, err := pgcatalog.OpenNames(ctx, r.catalogs, at)
	if err != nil {
		return nil, err
	}
	databases, exists, err := names.ByOid(ctx, r.database, pgDatabase)
	if err != nil || !exists {
		return &definition{}, err
	}
	s := catalogScan{tabledef.Open(ctx, r.catalogs, at, r.database)}
	classes := s.classes(ctx, r.database)
	if _, ok := classes[r.table]; !ok {
		return &definition{}, s.Err
	}
	d := &definition{
		tree: s.tree(ctx, r.table), inherits: classes[pgInherits].file, databases: databases.File,
		era: uint64(cluster.Control.Copy.NextXID) >> 30,
	}
	layouts := s.Layouts(ctx, func(table pg.Oid) bool {
		_, ok := slices.BinarySearch(d.tree, table)
		return ok
	})
	columns := s.columns(ctx, layouts)
	if own := columns[r.table]; slices.ContainsFunc(own, func(c column) bool { return c.Type >= pg.FirstNormalOid }) {
		shapeOf := s.Shapes(ctx)
		for i := range own {
			own[i].shape = shapeOf(own[i].Type)
		}
	}
	indexes := s.indexes(ctx, classes, columns)
	if s.Err != nil {
		return nil, fmt.Errorf("could not read the system catalogs at %s: %w", at, s.Err)
	}
	d.columns = slices.DeleteFunc(slices.Clone(columns[r.table]), func(c column) bool { return c.Hidden })
	for _, oid := range d.tree {
		c := classes[oid]
		l := leaf{oid: oid, name: pgcatalog.RelName{Relation: c.relname}.String(), file: c.file, Layout: layouts[oid], indexes: indexes[oid]}
		switch {
		case c.kind == 'p':
			continue
		case c.kind == 'f':
			d.unreadable = l.name + " is a foreign table, whose rows are not in the WAL"
		case c.persistence != 'p':
			d.unreadable = l.name + " is unlogged or temporary, so its rows are not in the WAL"
		case c.method != heapMethod:
			d.unreadable = l.name + " does not use the heap access method"
		}
		if toast := indexes[c.toast]; len(toast) > 0 {
			l.toast = stored.Toast{Heap: classes[c.toast].file, Index: toast[0].file}
		}
		for _, want := range d.columns {
			i := slices.IndexFunc(columns[oid], func(c column) bool { return c.Name == want.Name && c.Type == want.Type })
			if i < 0 {
				return nil, fmt.Errorf("table %s lacks its parent's column %q at %s", l.name, want.Name, at)
			}
			l.source = append(l.source, i)
		}
		d.leaves = append(d.leaves, l)
	}
	return d, nil
}

// classes reads pg_class.
func (s catalogScan) classes(ctx context.Context, db pg.Oid) map[pg.Oid]class {
	classes, tablespace := map[pg.Oid]class{}, s.Tablespace(ctx, db)
	var c class
	s.Each(ctx, pgClass, tabledef.Fields{
		"oid": tabledef.Int(&c.oid), "relname": tabledef.Name(&c.relname), "relam": tabledef.Int(&c.method),
		"reltablespace": tabledef.Int(&c.file.Spc), "relfilenode": tabledef.Int(&c.file.Rel),
		"reltoastrelid": tabledef.Int(&c.toast), "relkind": tabledef.Int(&c.kind), "relpersistence": tabledef.Int(&c.persistence),
	}, func() {
		c.file.Spc, c.file.DB = cmp.Or(c.file.Spc, tablespace), db
		classes[c.oid] = c
	})
	return classes
}

// tree returns a table and its descendants in the order of their OIDs.
func (s catalogScan) tree(ctx context.Context, root pg.Oid) []pg.Oid {
	children := map[pg.Oid][]pg.Oid{}
	var parent, child pg.Oid
	var detaching bool
	fields := tabledef.Fields{"inhparent": tabledef.Int(&parent), "inhrelid": tabledef.Int(&child), "inhdetachpending": tabledef.Bool(&detaching)}
	s.Each(ctx, pgInherits, fields, func() {
		if !detaching {
			children[parent] = append(children[parent], child)
		}
	})
	found := map[pg.Oid]bool{}
	for todo := []pg.Oid{root}; len(todo) > 0; todo = todo[1:] {
		if !found[todo[0]] {
			found[todo[0]] = true
			todo = append(todo, children[todo[0]]...)
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// columns returns the columns of tables, with their base types.
func (s catalogScan) columns(ctx context.Context, layouts map[pg.Oid]tabledef.Layout) map[pg.Oid][]column {
	var typ, base pg.Oid
	domains, columns := map[pg.Oid]pg.Oid{}, map[pg.Oid][]column{}
	s.Each(ctx, pgType, tabledef.Fields{"oid": tabledef.Int(&typ), "typbasetype": tabledef.Int(&base)}, func() { domains[typ] = base })
	for table, l := range layouts {
		for _, a := range l.Attributes {
			for base = a.Type; domains[base] != 0; {
				base = domains[base]
			}
			columns[table] = append(columns[table], column{Attribute: a, base: base})
		}
	}
	return columns
}

// indexes returns the indexes of all tables. Their columns are set only for the tables in columns.
func (s catalogScan) indexes(ctx context.Context, classes map[pg.Oid]class, columns map[pg.Oid][]column) map[pg.Oid][]index {
	defaultFor := map[pg.Oid]pg.Oid{}
	var opclass, typ pg.Oid
	var isDefault bool
	fields := tabledef.Fields{"oid": tabledef.Int(&opclass), "opcdefault": tabledef.Bool(&isDefault), "opcintype": tabledef.Int(&typ)}
	s.Each(ctx, pgOpclass, fields, func() {
		if isDefault {
			defaultFor[opclass] = typ
		}
	})
	indexes := map[pg.Oid][]index{}
	s.Indexes(ctx, func(row tabledef.Index) {
		c, table := classes[row.Oid], row.Table
		// An Unsorted index was built under another order of text than its server has, so a search could miss entries.
		if c.method != btreeMethod || c.kind != 'i' || !row.Valid || row.Unsorted || row.Partial {
			return
		}
		x := index{file: c.file, unique: row.Unique, width: len(row.Columns)}
		// The search compares values by their type's default order under the column's collation. So it can use the
		// index only up to the first expression, other operator class or other collation.
		for i, number := range row.Columns {
			position := int(number) - 1
			if position < 0 || position >= len(columns[table]) {
				break
			}
			c, sorts := columns[table][position], defaultFor[row.Classes[i]]
			usual := sorts == c.base || sorts == typeAnyEnum || (sorts == typeText && c.base == typeVarchar)
			if !usual || c.base == typeName || row.Collations[i] != c.Collation { // a name is stored as a cstring
				break
			}
			x.columns = append(x.columns, indexColumn{position, row.Options[i]&1 != 0, row.Options[i]&2 != 0})
		}
		indexes[table] = append(indexes[table], x)
	})
	for _, list := range indexes {
		// Definitions are compared, so they must not depend on the physical order of pg_index.
		slices.SortFunc(list, func(a, b index) int { return cmp.Compare(a.file.Rel, b.file.Rel) })
	}
	return indexes
}

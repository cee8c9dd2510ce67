package rowhistory

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// OIDs of system catalogs, access methods, types and collations.
const (
	pgType, pgAttribute, pgClass, pgIndex, pgInherits, pgOpclass pg.Oid = 1247, 1249, 1259, 2610, 2611, 2616
	pgDatabase, pgEnum, pgRange                                  pg.Oid = 1262, 3501, 3541

	heapMethod, btreeMethod pg.Oid = 2, 403

	typeName, typeInt8, typeInt2, typeInt4, typeText pg.Oid = 19, 20, 21, 23, 25
	typeVarchar, typeUUID, typeAnyEnum               pg.Oid = 1043, 2950, 3500

	defaultCollation pg.Oid = 100
)

// arrayHeader is the size of a one-dimensional array without its elements and its varlena header.
const arrayHeader = 20

var le = binary.LittleEndian

// definition is all that the catalogs say about where a table's rows are and how they are stored.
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
	heap.Column
	number    int
	name      string
	typ, base pg.Oid // base is typ, unless that is a domain
	collation pg.Oid
	shape     shape
	hidden    bool   // dropped, or virtual
	missing   []byte // the stored value for tuples that are older than the column
}

// printsAs reports whether the values of a column have the same text in a later form of it.
func (c column) printsAs(later column) bool { return c.typ == later.typ && c.shape.within(later.shape) }

// leaf is a table or partition that stores rows.
type leaf struct {
	oid               pg.Oid
	name              string
	file              pg.RelFileLocator
	columns           []column // all, as they are stored
	source            []int    // for each of definition.columns, its position in columns
	indexes           []index
	toast, toastIndex pg.RelFileLocator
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
	position               int // in leaf.columns
	descending, nullsFirst bool
}

func (d *definition) exists() bool { return len(d.tree) > 0 }

func (d *definition) position(number int) int {
	return slices.IndexFunc(d.columns, func(c column) bool { return c.number == number })
}

func (d *definition) columnNames() []string {
	names := make([]string, len(d.columns))
	for i, c := range d.columns {
		names[i] = c.name
	}
	return names
}

// printableAt reports whether a clone in which the table has the definition host can print the rows of d. Built-in types
// never change, and PostgreSQL keeps the stored form of any other type for as long as a column uses it.
func (d *definition) printableAt(host *definition) bool {
	for _, c := range d.columns {
		i := host.position(c.number)
		kept := i >= 0 && c.printsAs(host.columns[i]) && host.columns[i].collation == c.collation
		if !kept && (c.typ >= pg.FirstNormalOid || c.collation > defaultCollation) {
			return false
		}
	}
	return true
}

type class struct {
	name              string
	file              pg.RelFileLocator
	toast, method     pg.Oid
	kind, persistence byte
}

// catalogScan scans catalogs until the first error.
type catalogScan struct {
	reader *pgcatalog.Reader
	err    error
}

func (s *catalogScan) each(ctx context.Context, catalog pg.Oid, columns string, fn func(v [][]byte)) {
	if s.err == nil {
		s.err = s.reader.Scan(ctx, catalog, strings.Fields(columns), func(v [][]byte) error { fn(v); return nil })
	}
}

func nameOf(v []byte) string {
	name, _, _ := strings.Cut(string(v), "\x00")
	return name
}

// define reads the table's definition at an LSN.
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
	s := &catalogScan{}
	s.reader, s.err = pgcatalog.OpenReader(ctx, r.catalogs, at, r.database)
	var tablespace pg.Oid
	s.each(ctx, pgDatabase, "oid dattablespace", func(v [][]byte) {
		if le.Uint32(v[0]) == r.database {
			tablespace = le.Uint32(v[1])
		}
	})
	classes := map[pg.Oid]class{}
	s.each(ctx, pgClass, "oid relname reltablespace relfilenode reltoastrelid relam relkind relpersistence", func(v [][]byte) {
		file := pg.RelFileLocator{Spc: cmp.Or(le.Uint32(v[2]), tablespace), DB: r.database, Rel: le.Uint32(v[3])}
		classes[le.Uint32(v[0])] = class{nameOf(v[1]), file, le.Uint32(v[4]), le.Uint32(v[5]), v[6][0], v[7][0]}
	})
	if _, ok := classes[r.table]; !ok {
		return &definition{}, s.err
	}
	d := &definition{
		tree: s.tree(ctx, r.table), inherits: classes[pgInherits].file, databases: databases.File,
		era: uint64(cluster.Control.Copy.NextXID) >> 30,
	}
	columns := s.columns(ctx, d.tree)
	s.setShapes(ctx, columns[r.table])
	indexes := s.indexes(ctx, classes, columns)
	if s.err != nil {
		return nil, fmt.Errorf("could not read the system catalogs at %s: %w", at, s.err)
	}
	d.columns = slices.DeleteFunc(slices.Clone(columns[r.table]), func(c column) bool { return c.hidden })
	for _, oid := range d.tree {
		c := classes[oid]
		l := leaf{oid: oid, name: pgcatalog.RelName{Relation: c.name}.String(), file: c.file, columns: columns[oid], indexes: indexes[oid]}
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
			l.toast, l.toastIndex = classes[c.toast].file, toast[0].file
		}
		for _, want := range d.columns {
			i := slices.IndexFunc(l.columns, func(c column) bool { return c.name == want.name && c.typ == want.typ })
			if i < 0 {
				return nil, fmt.Errorf("table %s lacks its parent's column %q at %s", l.name, want.name, at)
			}
			l.source = append(l.source, i)
		}
		d.leaves = append(d.leaves, l)
	}
	return d, nil
}

// tree returns a table and its descendants in the order of their OIDs.
func (s *catalogScan) tree(ctx context.Context, root pg.Oid) []pg.Oid {
	children := map[pg.Oid][]pg.Oid{}
	s.each(ctx, pgInherits, "inhparent inhrelid inhdetachpending", func(v [][]byte) {
		if parent := le.Uint32(v[0]); v[2][0] == 0 {
			children[parent] = append(children[parent], le.Uint32(v[1]))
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

// columns returns the columns of tables, which must be sorted.
func (s *catalogScan) columns(ctx context.Context, tables []pg.Oid) map[pg.Oid][]column {
	domains := map[pg.Oid]pg.Oid{}
	s.each(ctx, pgType, "oid typbasetype", func(v [][]byte) {
		if base := le.Uint32(v[1]); base != 0 {
			domains[le.Uint32(v[0])] = base
		}
	})
	columns := map[pg.Oid][]column{}
	const names = "attrelid attnum attname atttypid attlen attalign attcollation attisdropped attgenerated atthasmissing attmissingval"
	s.each(ctx, pgAttribute, names, func(v [][]byte) {
		table, number := le.Uint32(v[0]), int(int16(le.Uint16(v[1])))
		if _, ok := slices.BinarySearch(tables, table); !ok || number < 1 {
			return
		}
		c := column{
			Column: heap.Column{Length: int(int16(le.Uint16(v[4]))), Align: heap.Alignment(v[5][0])},
			number: number, name: nameOf(v[2]), typ: le.Uint32(v[3]), collation: le.Uint32(v[6]), hidden: v[7][0] != 0 || v[8][0] == 'v',
		}
		for c.base = c.typ; domains[c.base] != 0; {
			c.base = domains[c.base]
		}
		if v[9][0] != 0 && len(v[10]) > arrayHeader { // an array of one element
			c.missing = slices.Clone(v[10][arrayHeader:])
		}
		columns[table] = append(columns[table], c)
	})
	for _, list := range columns {
		slices.SortFunc(list, func(a, b column) int { return a.number - b.number })
	}
	return columns
}

// indexes returns the indexes of all tables. Their columns are set only for the tables in columns.
func (s *catalogScan) indexes(ctx context.Context, classes map[pg.Oid]class, columns map[pg.Oid][]column) map[pg.Oid][]index {
	defaultFor := map[pg.Oid]pg.Oid{}
	s.each(ctx, pgOpclass, "oid opcdefault opcintype", func(v [][]byte) {
		if v[1][0] != 0 {
			defaultFor[le.Uint32(v[0])] = le.Uint32(v[2])
		}
	})
	indexes := map[pg.Oid][]index{}
	const names = "indexrelid indrelid indnkeyatts indisunique indisvalid indpred indkey indclass indcollation indoption"
	s.each(ctx, pgIndex, names, func(v [][]byte) {
		c, table := classes[le.Uint32(v[0])], le.Uint32(v[1])
		if c.method != btreeMethod || c.kind != 'i' || v[4][0] == 0 || v[5] != nil {
			return
		}
		x := index{file: c.file, unique: v[3][0] != 0, width: int(le.Uint16(v[2]))}
		for i := range x.width {
			position := int(int16(le.Uint16(v[6][arrayHeader+2*i:]))) - 1
			if position < 0 || position >= len(columns[table]) {
				break
			}
			c, sorts := columns[table][position], defaultFor[le.Uint32(v[7][arrayHeader+4*i:])]
			usual := sorts == c.base || sorts == typeAnyEnum || sorts == typeText && c.base == typeVarchar
			if !usual || c.base == typeName || le.Uint32(v[8][arrayHeader+4*i:]) != c.collation { // a name is stored as a cstring
				break
			}
			option := le.Uint16(v[9][arrayHeader+2*i:])
			x.columns = append(x.columns, indexColumn{position, option&1 != 0, option&2 != 0})
		}
		indexes[table] = append(indexes[table], x)
	})
	for _, list := range indexes {
		slices.SortFunc(list, func(a, b index) int { return cmp.Compare(a.file.Rel, b.file.Rel) })
	}
	return indexes
}

// values returns the stored values of a tuple's first n columns.
func (l *leaf) values(t heap.Tuple, n int) ([][]byte, error) {
	layout, values := make([]heap.Column, n), make([][]byte, n)
	for i := range layout {
		layout[i] = l.columns[i].Column
	}
	err := t.Deform(layout, values)
	for i := t.ColumnCount(); i < n && err == nil; i++ {
		if c := l.columns[i]; c.missing != nil && !c.hidden {
			values[i], _, err = c.Read(c.missing, 0)
		}
	}
	return values, err
}

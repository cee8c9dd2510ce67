package pgcatalog

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// classRow is a row of pg_class.
type classRow struct {
	oid       pg.Oid
	name      string
	namespace pg.Oid
	node      pg.Oid // relation number, looked up where the relation is mapped; 0 without storage
	spc       pg.Oid
	method    pg.Oid // access method
	toast     pg.Oid // its TOAST table
	kind      byte
	partition bool
	rows      float32 // reltuples; negative before the first VACUUM or ANALYZE
}

// file is where the relation's pages are.
func (r *classRow) file(db pg.Oid) pg.RelFileLocator {
	if r.spc == pg.GlobalTablespace {
		db = 0
	}
	return pg.RelFileLocator{Spc: r.spc, DB: db, Rel: r.node}
}

// classes reads pg_class.
func (k *catalog) classes(ctx context.Context) ([]classRow, error) {
	var rows []classRow
	err := k.scan(ctx, k.mapped(oidPgClass), k.classSize(), func(t heapTuple) {
		if t.visible {
			rows = append(rows, k.classOf(t))
		}
	})
	return rows, err
}

// relAllFrozen is the size of the column relallfrozen, which 18 has put before some others.
func (k *catalog) relAllFrozen() int {
	if k.Major >= 18 {
		return 4
	}
	return 0
}

// classSize is that of a row of pg_class up to the last column that is read, relispartition.
func (k *catalog) classSize() int { return 128 + k.relAllFrozen() }

func (k *catalog) classOf(t heapTuple) classRow {
	le, d, shift := binary.LittleEndian, t.data, k.relAllFrozen()
	r := classRow{
		oid: le.Uint32(d), name: nameAt(d[4:]), namespace: le.Uint32(d[68:]), node: le.Uint32(d[88:]), spc: le.Uint32(d[92:]), kind: d[115+shift],
		toast: le.Uint32(d[108+shift:]), method: le.Uint32(d[84:]), partition: d[127+shift] != 0, rows: math.Float32frombits(le.Uint32(d[100:])),
	}
	maps := k.maps
	if r.spc == pg.GlobalTablespace {
		maps = k.shared
	}
	if r.node == 0 {
		r.node = maps[r.oid]
	}
	if r.spc == 0 {
		r.spc = k.db.Spc
	}
	return r
}

// find returns the storage of a catalog that is not mapped.
func (k *catalog) find(rows []classRow, oid pg.Oid) (pg.RelFileLocator, error) {
	for _, r := range rows {
		if r.oid == oid && r.node != 0 {
			return pg.RelFileLocator{Spc: r.spc, DB: k.db.DB, Rel: r.node}, nil
		}
	}
	return pg.RelFileLocator{}, fmt.Errorf("pg_class of database %d has no row for catalog %d", k.db.DB, oid)
}

func (k *catalog) schemasIn(ctx context.Context, loc pg.RelFileLocator) (map[pg.Oid]string, error) {
	names := map[pg.Oid]string{}
	return names, k.scan(ctx, loc, 68, func(t heapTuple) {
		if t.visible {
			names[oidAt(t.data)] = nameAt(t.data[4:])
		}
	})
}

// byOid finds a row of pg_class.
func (k *catalog) byOid(ctx context.Context, oid pg.Oid) (row classRow, ok bool, err error) {
	err = k.lookup(ctx, k.mapped(oidPgClass), index(k.mapped(oidClassByOid), mvcc.OidKey(oid)), k.classSize(), func(t heapTuple) {
		if r := k.classOf(t); r.oid == oid {
			row, ok = r, true
		}
	})
	return row, ok, err
}

// byFile finds the row of the relation that has a file.
func (k *catalog) byFile(ctx context.Context, file pg.RelFileLocator) (row classRow, ok bool, err error) {
	maps, spc := k.maps, file.Spc
	if spc == pg.GlobalTablespace {
		maps = k.shared
	}
	for oid, node := range maps {
		if node == file.Rel {
			return k.byOid(ctx, oid)
		}
	}
	if spc == k.db.Spc {
		spc = 0
	}
	x := index(k.mapped(oidClassByFile), mvcc.OidKey(spc), mvcc.OidKey(file.Rel))
	err = k.lookup(ctx, k.mapped(oidPgClass), x, k.classSize(), func(t heapTuple) {
		if r := k.classOf(t); r.file(k.db.DB) == file {
			row, ok = r, true
		}
	})
	return row, ok, err
}

// locate finds the file of a catalog.
func (k *catalog) locate(ctx context.Context, oid pg.Oid) (pg.RelFileLocator, error) {
	if file, ok := k.located[oid]; ok {
		return file, nil
	}
	r, ok, err := k.byOid(ctx, oid)
	if err == nil && (!ok || r.node == 0) {
		err = fmt.Errorf("pg_class of database %d has no row for catalog %d", k.db.DB, oid)
	}
	if err == nil && k.located != nil {
		k.located[oid] = r.file(k.db.DB)
	}
	return r.file(k.db.DB), err
}

// readSchemas reads the names of schemas, without all of pg_class.
func (k *catalog) readSchemas(ctx context.Context) (map[pg.Oid]string, error) {
	loc, err := k.locate(ctx, oidPgNamespace)
	if err != nil {
		return nil, err
	}
	return k.schemasIn(ctx, loc)
}

// byName searches pg_class_relname_nsp_index.
func (k *catalog) byName(name string) mvcc.Index {
	return index(k.mapped(oidClassByName), mvcc.NameKey(name))
}

// kindName is what relkind means.
func kindName(kind byte) string {
	switch kind {
	case 'r':
		return "table"
	case 'i':
		return "index"
	case 'I':
		return "partitioned index"
	case 'p':
		return "partitioned table"
	case 'v':
		return "view"
	case 'f':
		return "foreign table"
	case 'c':
		return "composite type"
	case 'S':
		return "sequence"
	case 't':
		return "toast table"
	case 'm':
		return "materialized view"
	}
	return fmt.Sprintf("relation of kind %q", kind)
}

// IsHeap reports whether a file of a database belongs to a table of the heap access method. It reads no sizes.
func IsHeap(ctx context.Context, src Pages, at pg.LSN, c *Cluster, file pg.RelFileLocator) (bool, error) {
	const heapMethod pg.Oid = 2 // HEAP_TABLE_AM_OID
	k, err := openCatalog(src, at, c, file.DB)
	if err != nil {
		return false, err
	}
	row, ok, err := k.byFile(ctx, file)
	return err == nil && ok && row.method == heapMethod, err
}

// Classes is pg_class of one database. Unlike Names it uses no index, so it works where indexes are damaged.
type Classes struct {
	k        *catalog
	rows     []classRow
	schemas  map[pg.Oid]string
	database string
}

// Class is a relation of Classes.
type Class struct {
	Oid    pg.Oid
	Name   RelName // without the database if pg_database cannot be read
	Kind   string
	File   pg.RelFileLocator
	Index  bool
	System bool // created by initdb, or in the schema pg_toast
}

// ReadClasses reads pg_class and pg_namespace of a database.
func ReadClasses(ctx context.Context, src Pages, at pg.LSN, c *Cluster, db pg.Oid) (*Classes, error) {
	k, err := openCatalog(src, at, c, db)
	if err != nil {
		return nil, err
	}
	out := &Classes{k: k}
	if out.rows, err = k.classes(ctx); err != nil {
		return nil, err
	}
	loc, err := k.find(out.rows, oidPgNamespace)
	if err != nil {
		return nil, err
	}
	if out.schemas, err = k.schemasIn(ctx, loc); err != nil {
		return nil, err
	}
	databases := pg.RelFileLocator{Spc: pg.GlobalTablespace, Rel: k.shared[oidPgDatabase]}
	_ = k.scan(ctx, databases, 68, func(t heapTuple) { // the name is optional
		if t.visible && oidAt(t.data) == db {
			out.database = nameAt(t.data[4:])
		}
	})
	return out, nil
}

// Of returns the visible relation that has a file, or nil.
func (c *Classes) Of(file pg.RelFileLocator) *Class {
	return c.first(func(r *classRow) bool { return r.node == file.Rel && r.spc == file.Spc })
}

// ToastOwner returns the relation whose long values a TOAST table has, or nil.
func (c *Classes) ToastOwner(toast pg.Oid) *Class {
	return c.first(func(r *classRow) bool { return r.toast == toast })
}

func (c *Classes) first(matches func(*classRow) bool) *Class {
	const toastSchema pg.Oid = 99
	for i := range c.rows {
		if r := &c.rows[i]; matches(r) {
			return &Class{Oid: r.oid, Name: RelName{c.database, c.schemas[r.namespace], r.name}, Kind: kindName(r.kind), File: r.file(c.k.db.DB),
				Index: r.kind == 'i', System: r.oid < pg.FirstNormalOid || r.namespace == toastSchema}
		}
	}
	return nil
}

// Database returns the database's name, which is empty if pg_database cannot be read.
func (c *Classes) Database() string { return c.database }

// File returns the file of pg_class itself.
func (c *Classes) File() pg.RelFileLocator { return c.k.mapped(oidPgClass) }

// IndexesOf returns the indexes of a table.
func (c *Classes) IndexesOf(ctx context.Context, table pg.Oid) (indexes []*Class, err error) {
	loc, err := c.k.find(c.rows, oidPgIndex)
	if err != nil {
		return nil, err
	}
	err = c.k.scan(ctx, loc, 8, func(t heapTuple) {
		if !t.visible || oidAt(t.data[4:]) != table {
			return
		}
		if index := c.first(func(r *classRow) bool { return r.oid == oidAt(t.data) }); index != nil {
			indexes = append(indexes, index)
		}
	})
	return indexes, err
}

// DescribesIndexes reports whether it is one of the catalogs that IndexesOf depends on.
func (c *Class) DescribesIndexes() bool {
	return c.Oid == oidPgClass || c.Oid == oidPgIndex || c.Oid == oidPgNamespace
}

// BytePosition is the position of a byte in a relation fork.
type BytePosition struct {
	Block  pg.BlockNumber
	Offset int
}

// IndexFlags locates indisvalid and indisready of indexes in pg_index. With both zero, an index is neither read nor
// written until REINDEX. All versions of a row are included, since COMMIT PREPARED may make another one visible.
// The two flags alternate in the result.
func (c *Classes) IndexFlags(ctx context.Context, indexes []pg.Oid) (pg.RelFork, []BytePosition, error) {
	loc, err := c.k.find(c.rows, oidPgIndex)
	if err != nil {
		return pg.RelFork{}, nil, err
	}
	valid := 18
	if c.k.Major < 15 { // which added indnullsnotdistinct
		valid = 17
	}
	var flags []BytePosition
	visible := map[pg.Oid]bool{}
	for _, index := range indexes {
		visible[index] = false
	}
	err = c.k.scan(ctx, loc, valid+5, func(t heapTuple) {
		if seen, wanted := visible[oidAt(t.data)]; wanted {
			visible[oidAt(t.data)] = seen || t.visible
			offset := t.Offset + int(t.Hoff()) + valid
			flags = append(flags, BytePosition{t.TID.Block, offset}, BytePosition{t.TID.Block, offset + 2})
		}
	})
	for _, index := range indexes {
		if err == nil && !visible[index] {
			err = fmt.Errorf("pg_index of database %d has no row for index %d", c.k.db.DB, index)
		}
	}
	return pg.RelFork{RelFileLocator: loc}, flags, err
}

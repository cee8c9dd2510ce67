package tabledef

import (
	"cmp"
	"context"
	"slices"

	"everpage/wal/pg"
)

// This file completes a table's layout with its declarations, its TOAST table and its key. Among the unique indexes that
// could be the key, the primary key goes first, then the replica identity, then the narrowest, then the lowest OID.

// Table is what describes the rows of a table, apart from its own row of pg_class.
type Table struct {
	Layout
	Declarations      []Declaration // indexed like Attributes
	Key               []int16       // the primary key, or else a unique index on columns that cannot be null
	Toast, ToastIndex pg.Oid
}

// Declaration has the properties of a column that do not affect how it is stored.
type Declaration struct {
	Modifier           int32
	Identity           byte
	Generated, NotNull bool // NotNull is false for a constraint that is NOT VALID
}

// Tables describes the wanted relations.
func (s *Scanner) Tables(ctx context.Context, wanted func(pg.Oid) bool) map[pg.Oid]*Table {
	const pgClass, pgConstraint = 1259, 2606
	// owners finds a table by the OID of its TOAST table.
	layouts, tables, owners := s.Layouts(ctx, wanted), map[pg.Oid]*Table{}, map[pg.Oid]*Table{}
	var oid, toast, modifier pg.Oid
	s.Each(ctx, pgClass, Fields{"oid": Int(&oid), "reltoastrelid": Int(&toast)}, func() {
		if wanted(oid) {
			t := &Table{Layout: layouts[oid], Declarations: make([]Declaration, len(layouts[oid].Attributes)), Toast: toast}
			tables[oid], owners[toast] = t, t
		}
	})
	var d Declaration
	var number int16
	s.Each(ctx, pgAttribute, Fields{"attrelid": Int(&oid), "attnum": Int(&number), "atttypmod": Int(&modifier),
		"attidentity": Int(&d.Identity), "attgenerated": Bool(&d.Generated), "attnotnull": Bool(&d.NotNull)}, func() {
		if d.Modifier = int32(modifier); tables[oid] != nil && number > 0 {
			tables[oid].Declarations[number-1] = d
		}
	})
	// Since PostgreSQL 18, a NOT NULL constraint can be NOT VALID. attnotnull is then set although rows may have NULL.
	if s.Err == nil && s.reader.Major() >= 18 {
		var kind byte
		var valid bool
		var columns []int16
		s.Each(ctx, pgConstraint, Fields{"conrelid": Int(&oid), "contype": Int(&kind), "convalidated": Bool(&valid), "conkey": vector(&columns, 2)}, func() {
			if tables[oid] != nil && kind == 'n' && !valid {
				tables[oid].Declarations[columns[0]-1].NotNull = false
			}
		})
	}
	// best has the index that supplies each table's key so far. A lower preference is better.
	best := map[pg.Oid]Index{}
	preference := func(x Index) int { return slices.Index([]bool{x.Primary, x.ReplicaIdentity, true}, true) }
	s.Indexes(ctx, func(x Index) {
		if t := owners[x.Table]; t != nil && x.Valid {
			t.ToastIndex = x.Oid
		}
		t, b := tables[x.Table], best[x.Table]
		// Column 0 is an expression. Like a virtual column, which is Hidden, it is not stored in the tuple.
		nullable := func(n int16) bool { return n < 1 || !t.Declarations[n-1].NotNull || t.Attributes[n-1].Hidden }
		if t != nil && x.Unique && x.Valid && !x.Partial && !slices.ContainsFunc(x.Columns, nullable) &&
			(t.Key == nil || cmp.Or(preference(x)-preference(b), len(x.Columns)-len(b.Columns), cmp.Compare(x.Oid, b.Oid)) < 0) {
			t.Key, best[x.Table] = x.Columns, x
		}
	})
	return tables
}

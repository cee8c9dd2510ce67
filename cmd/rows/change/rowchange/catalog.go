package rowchange

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file pairs the relations of a database at two moments by their OIDs, and selects those that the user's names stand
// for. It also tells which rows of a system catalog differ between the moments.

// OIDs that are the same in all supported major versions.
const (
	pgShdepend            pg.Oid = 1214
	pgType                pg.Oid = 1247
	pgAttribute           pg.Oid = 1249
	pgClass               pg.Oid = 1259
	pgDatabase            pg.Oid = 1262
	pgAm                  pg.Oid = 2601
	pgAttrdef             pg.Oid = 2604
	pgConstraint          pg.Oid = 2606
	pgDepend              pg.Oid = 2608
	pgIndex               pg.Oid = 2610
	pgInherits            pg.Oid = 2611
	pgLargeobject         pg.Oid = 2613
	pgNamespace           pg.Oid = 2615
	pgStatistic           pg.Oid = 2619
	pgLargeobjectMetadata pg.Oid = 2995
	pgStatisticExtData    pg.Oid = 3429
	pgEnum                pg.Oid = 3501
	pgReplicationOrigin   pg.Oid = 6000
)

// firstColumn is the offset of a catalog row's first column, which is usually the OID of what the row describes.
const firstColumn = 0

// hasFile is false for partitioned and foreign tables.
func hasFile(r *pgcatalog.Relation) bool { return r.File.Rel != 0 }

func nameOf(r *pgcatalog.Relation) string {
	return pgcatalog.RelName{Schema: r.Schema, Relation: r.Name}.String()
}

// tableID identifies a table in a cluster.
type tableID struct{ db, oid pg.Oid }

// lookup returns the tables that have a name at any of the moments.
func lookup(ctx context.Context, name pgcatalog.RelName, moments ...*pageread.Moment) (found []tableID, err error) {
	var missing error
	for _, m := range moments {
		names, err := m.Names(ctx)
		if err != nil {
			return nil, err
		}
		named, err := names.Lookup(ctx, name)
		if errors.Is(err, pgcatalog.ErrNoRelation) {
			missing = err
			continue
		} else if err != nil {
			return nil, err
		}
		if named.Schema == "pg_catalog" {
			return nil, pageapi.Errorf(pageapi.Invalid, "%s is a system catalog, whose rows are not compared", name)
		}
		found = append(found, tableID{named.File.DB, named.Oid})
	}
	if len(found) == 0 {
		return nil, missing
	}
	return found, nil
}

func notATable(r *pgcatalog.Relation) error {
	return pageapi.Errorf(pageapi.Invalid, "%s is not a table or materialized view; for a view, name one of its tables", nameOf(r))
}

// relationPair is a relation at the earlier and the later moment. One of them may be nil.
type relationPair struct{ old, new *pgcatalog.Relation }

func (p relationPair) latest() *pgcatalog.Relation {
	if p.new != nil {
		return p.new
	}
	return p.old
}

func (p relationPair) existsAtBoth() bool { return p.old != nil && p.new != nil }

func (p relationPair) sameFile() bool { return p.existsAtBoth() && p.old.File == p.new.File }

// database is one database at both moments of a comparison.
type database struct {
	oid       pg.Oid
	old, new  pageread.Catalog
	namedOIDs map[pg.Oid]bool // the tables of the filter; nil selects all
	// nameHolders is set if a span compares what one name stands for. It has the table at each moment, which is another one
	// at the later moment if the name has passed on.
	nameHolders *[2]map[pg.Oid]bool
}

// hasNamedTables is false if all tables are compared.
func (d *database) hasNamedTables() bool { return d.namedOIDs != nil }

// comparesByName reports whether the rows under one name are compared, even if that has passed to another table.
func (d *database) comparesByName() bool { return d.nameHolders != nil }

func (d *database) name() string { return cmp.Or(d.new.Database, d.old.Database) }

func (d *database) encoding() string { return cmp.Or(d.new.Encoding, d.old.Encoding) }

func (d *database) unreadable(r *pgcatalog.Relation, reason string) Unreadable {
	return Unreadable{Database: d.name(), Table: nameOf(r), Reason: reason, Encoding: d.encoding()}
}

// table returns the names of a table.
func (d *database) table(r *pgcatalog.Relation) *Table {
	return &Table{
		Database: d.name(), Schema: r.Schema, Name: r.Name, DatabaseOID: d.oid, OID: r.Oid,
		Encoding: d.encoding(), Materialized: r.Kind == pageread.MaterializedView,
	}
}

func (d *database) pair(oid pg.Oid) relationPair {
	return relationPair{d.old.Relations[oid], d.new.Relations[oid]}
}

// pairs returns the relations of either moment that satisfy a condition, by OID.
func (d *database) pairs(want func(*pgcatalog.Relation) bool) (pairs []relationPair) {
	oids := slices.AppendSeq(slices.Collect(maps.Keys(d.old.Relations)), maps.Keys(d.new.Relations))
	slices.Sort(oids)
	for _, oid := range slices.Compact(oids) {
		if p := d.pair(oid); want(p.latest()) {
			pairs = append(pairs, p)
		}
	}
	return pairs
}

// tables returns the selected tables. Under also selects the partitions and inheritance children of a named table.
func (d *database) tables() []relationPair {
	return d.pairs(func(r *pgcatalog.Relation) bool {
		return pageread.IsTable(r) && (!d.hasNamedTables() || d.old.Under(r.Oid, d.namedOIDs) || d.new.Under(r.Oid, d.namedOIDs))
	})
}

// sidesUnderName returns p without the sides at which the table is neither the one in d.nameHolders nor a descendant of
// it. A partition that was detached in between thus has only its old side, and its rows count as deleted.
func (d *database) sidesUnderName(p relationPair) relationPair {
	oid := p.latest().Oid
	if !d.old.Under(oid, d.nameHolders[earlier]) {
		p.old = nil
	}
	if !d.new.Under(oid, d.nameHolders[later]) {
		p.new = nil
	}
	return p
}

// files returns the files of the selected tables, and those of the catalogs that are compared with them.
func (d *database) files() (files []pg.RelFileLocator) {
	for _, p := range append(d.tables(), d.pair(pgAttribute), d.pair(pgEnum)) {
		if hasFile(p.latest()) {
			files = append(files, p.latest().File)
		}
	}
	return files
}

// root returns the top of a table's partition tree, at the later moment if the table exists then.
func (d *database) root(p relationPair) *pgcatalog.Relation {
	if p.new != nil {
		return d.new.Root(p.new)
	}
	return d.old.Root(p.old)
}

// catalogRow identifies a version of a row of a system catalog by one of its OIDs and its xmin, which VACUUM FULL keeps.
type catalogRow struct {
	oid  pg.Oid
	xmin pg.TransactionID
}

// rowBalance counts the rows of a system catalog at the later moment, less those at the earlier one, and omits the
// zeros. An updated row thus appears twice: with -1 under its old xmin, and with 1 under its new one. offset is that
// of the OID in each row.
func (c *comparison) rowBalance(ctx context.Context, p relationPair, offset int) (map[catalogRow]int, error) {
	rows := map[catalogRow]int{}
	count := func(n int) pageread.TupleFunc {
		return func(_ heap.TID, t heap.Tuple) error {
			rows[catalogRow{pageread.OidAt(t, offset), t.Xmin()}] += n
			return nil
		}
	}
	var err error
	if p.sameFile() {
		err = c.diff().Each(ctx, p.new.File, count(-1), count(1))
	} else if p.existsAtBoth() {
		err = errors.Join(c.before.EachVisible(ctx, p.old.File, count(-1)), c.after.EachVisible(ctx, p.new.File, count(1)))
	}
	if err != nil {
		return nil, fmt.Errorf("could not read %s: %w", nameOf(p.latest()), err)
	}
	maps.DeleteFunc(rows, func(_ catalogRow, n int) bool { return n == 0 })
	return rows, nil
}

// changedRows returns the first columns of the rows of a system catalog that differ, as OIDs.
func (c *comparison) changedRows(ctx context.Context, p relationPair) (map[pg.Oid]bool, error) {
	return c.changedOIDs(ctx, p, firstColumn)
}

// changedOIDs is changedRows for the column at an offset.
func (c *comparison) changedOIDs(ctx context.Context, p relationPair, offset int) (map[pg.Oid]bool, error) {
	rows, err := c.rowBalance(ctx, p, offset)
	oids := map[pg.Oid]bool{}
	for r := range rows {
		oids[r.oid] = true
	}
	return oids, err
}

package pgcatalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// Errors that Names.Lookup wraps.
var (
	ErrNoRelation = errors.New("no such relation")
	ErrAmbiguous  = errors.New("the name is ambiguous")
)

// Named describes a relation.
type Named struct {
	RelName           // Database is empty for a shared relation
	Oid        pg.Oid `json:"oid"`
	Kind       string `json:"kind"`
	Of         string `json:"of,omitempty"` // the table of an index or TOAST table; the partitioned table of a partition
	File       pg.RelFileLocator
	HasStorage bool
	Rows       float32 // reltuples; negative before the first VACUUM or ANALYZE
	Partition  bool    // Of is its partitioned table
}

// Describe returns the relation's name, followed by its table if it is an index, a TOAST table or a partition.
func (n Named) Describe() string {
	if n.Of == "" {
		return n.String()
	}
	what := n.Kind
	if n.Partition {
		what = "partition"
	}
	return n.String() + " (" + what + " of " + strings.TrimPrefix(n.Of, quoted(n.Database)+".") + ")"
}

// Names maps between the names and the files of relations at one LSN. It is not safe for concurrent use.
type Names struct {
	src       Source
	at        pg.LSN
	cluster   *Cluster
	databases map[pg.Oid]string
	open      map[pg.Oid]*namesOf
}

// namesOf are those of one database.
type namesOf struct {
	*catalog
	database string
	schemas  map[pg.Oid]string
}

// OpenNames reads pg_database. Each database's own catalogs are read on first use.
func OpenNames(ctx context.Context, src Source, at pg.LSN) (*Names, error) {
	n := &Names{src: src, at: at, databases: map[pg.Oid]string{}, open: map[pg.Oid]*namesOf{}}
	var err error
	if n.cluster, err = src.Cluster(ctx, at); err != nil {
		return nil, err
	}
	k, err := openShared(src, at, n.cluster)
	if err != nil {
		return nil, err
	}
	return n, k.scan(ctx, k.mapped(oidPgDatabase), 68, func(t heapTuple) {
		db := oidAt(t.data)
		if t.visible && n.cluster.hasDatabase(db) { // until DROP DATABASE commits, its row is there without the files
			n.databases[db] = nameAt(t.data[4:])
		}
	})
}

// Database returns the name of a database, quoted if necessary, or "" if it does not exist.
func (n *Names) Database(db pg.Oid) string {
	if name := n.databases[db]; name != "" {
		return quoted(name)
	}
	return ""
}

// database opens the catalogs of a database.
func (n *Names) database(ctx context.Context, db pg.Oid) (*namesOf, error) {
	if d := n.open[db]; d != nil {
		return d, nil
	}
	k, err := openCatalog(n.src, n.at, n.cluster, db)
	if err != nil {
		return nil, err
	}
	k.Known, k.located = map[pg.TransactionID]pg.LSN{}, map[pg.Oid]pg.RelFileLocator{}
	d := &namesOf{catalog: k, database: n.databases[db]}
	if d.schemas, err = d.readSchemas(ctx); err != nil {
		return nil, fmt.Errorf("could not read the schemas of database %s: %w", quoted(d.database), err)
	}
	n.open[db] = d
	return d, nil
}

// inOrder returns the databases, sorted by name.
func (n *Names) inOrder() []pg.Oid {
	return slices.SortedFunc(maps.Keys(n.databases), func(a, b pg.Oid) int { return cmp.Compare(n.databases[a], n.databases[b]) })
}

// Lookup returns the relation with the given name. A name without a database or schema is searched for in all of them,
// and the schema public takes precedence. The error wraps ErrNoRelation or ErrAmbiguous unless exactly one matches.
func (n *Names) Lookup(ctx context.Context, name RelName) (Named, error) {
	var found []Named
	known := name.Database == ""
	for _, db := range n.inOrder() {
		if name.Database != "" && n.databases[db] != name.Database {
			continue
		}
		known = true
		d, err := n.database(ctx, db)
		if err != nil {
			return Named{}, err
		}
		var rows []classRow
		if err := d.lookup(ctx, d.mapped(oidPgClass), d.byName(name.Relation), d.classSize(), func(t heapTuple) {
			if r := d.classOf(t); r.name == name.Relation && (name.Schema == "" || d.schemas[r.namespace] == name.Schema) {
				rows = append(rows, r)
			}
		}); err != nil {
			return Named{}, fmt.Errorf("could not look up %s in database %s: %w", name, quoted(d.database), err)
		}
		for _, r := range rows {
			named, err := d.named(ctx, r)
			if err != nil {
				return Named{}, err
			}
			found = append(found, named)
		}
	}
	found = distinct(found, name)
	switch {
	case !known:
		return Named{}, fmt.Errorf("%w: database %s does not exist at %s", ErrNoRelation, quoted(name.Database), n.at)
	case len(found) == 0:
		return Named{}, fmt.Errorf("%w: %s does not exist at %s; run \"everpage rel find %s\" to list the relations that ever had this name", ErrNoRelation, name, n.at, name.forShell())
	case len(found) > 1:
		var list []string
		for _, f := range found[:min(len(found), 10)] {
			list = append(list, f.String())
		}
		return Named{}, fmt.Errorf("%w: %s may be %s: specify one of them, or use --database", ErrAmbiguous, name, strings.Join(list, ", "))
	}
	return found[0], nil
}

// distinct removes duplicates, since every database lists the shared catalogs. If the name has no schema, it prefers
// the relations in public.
func distinct(found []Named, name RelName) []Named {
	var out []Named
	for _, f := range found {
		if !slices.ContainsFunc(out, func(o Named) bool { return o.RelName == f.RelName }) {
			out = append(out, f)
		}
	}
	elsewhere := func(f Named) bool { return f.Schema != "public" }
	if public := slices.DeleteFunc(slices.Clone(out), elsewhere); name.Schema == "" && len(public) > 0 {
		return public
	}
	return out
}

// Of returns the relation that a file belongs to. ok is false if pg_class has no visible row for it, as when the
// transaction that created it is still in progress.
func (n *Names) Of(ctx context.Context, file pg.RelFileLocator) (named Named, ok bool, err error) {
	db := file.DB
	if file.Spc == pg.GlobalTablespace {
		db = n.anyDatabase()
	}
	if file.Spc == 0 || n.databases[db] == "" { // an SLRU, or in a database that is not there
		return named, false, nil
	}
	d, err := n.database(ctx, db)
	if err != nil {
		return named, false, err
	}
	row, ok, err := d.byFile(ctx, file)
	if err != nil || !ok {
		return named, false, err
	}
	named, err = d.named(ctx, row)
	return named, err == nil, err
}

// anyDatabase is one in which shared catalogs are looked up.
func (n *Names) anyDatabase() pg.Oid {
	list := n.inOrder()
	if len(list) == 0 {
		return 0
	}
	return list[0]
}

// All returns the relations of all databases that have storage, by file.
func (n *Names) All(ctx context.Context) (map[pg.RelFileLocator]Named, error) {
	out := map[pg.RelFileLocator]Named{}
	for _, db := range n.inOrder() {
		d, err := n.database(ctx, db)
		if err != nil {
			return nil, err
		}
		if err := d.all(ctx, out); err != nil {
			return nil, fmt.Errorf("could not read the relation names of database %s: %w", quoted(d.database), err)
		}
	}
	return out, nil
}

// all reads the catalogs as a whole: that is cheaper than looking each relation up. Shared relations are what the first database says of them, as in Of.
func (d *namesOf) all(ctx context.Context, out map[pg.RelFileLocator]Named) error {
	rows, err := d.classes(ctx)
	if err != nil {
		return err
	}
	owners := map[pg.Oid]pg.Oid{}
	for _, c := range []pg.Oid{oidPgInherits, oidPgIndex} { // an index of a partition is in both: the table counts
		loc, err := d.find(rows, c)
		if err != nil {
			return err
		}
		// Both begin with a relation and what it belongs to.
		if err := d.scan(ctx, loc, 8, func(t heapTuple) {
			if t.visible {
				owners[oidAt(t.data)] = oidAt(t.data[4:])
			}
		}); err != nil {
			return err
		}
	}
	byOid := make(map[pg.Oid]*classRow, len(rows))
	for i := range rows {
		byOid[rows[i].oid] = &rows[i]
	}
	for i := range rows {
		r := &rows[i]
		if r.node == 0 {
			continue
		}
		file := r.file(d.db.DB)
		if _, known := out[file]; known {
			continue
		}
		owner := toastOwner(r)
		if r.kind == 'i' || r.partition {
			owner = owners[r.oid]
		}
		out[file] = d.name(r, byOid[owner])
	}
	return nil
}

// named looks up what a relation belongs to.
func (d *namesOf) named(ctx context.Context, r classRow) (Named, error) {
	owner := toastOwner(&r)
	var err error
	switch {
	case r.kind == 'i' || r.kind == 'I':
		owner, err = d.ownerIn(ctx, oidPgIndex, oidIndexByOid, r.oid)
	case r.partition:
		owner, err = d.ownerIn(ctx, oidPgInherits, oidInheritsByMember, r.oid)
	}
	if err != nil || owner == 0 {
		return d.name(&r, nil), err
	}
	row, ok, err := d.byOid(ctx, owner)
	if err != nil || !ok {
		return d.name(&r, nil), err
	}
	return d.name(&r, &row), nil
}

func (d *namesOf) name(r, owner *classRow) Named {
	n := Named{RelName: d.relName(r), Oid: r.oid, Kind: kindName(r.kind), File: r.file(d.db.DB), HasStorage: r.node != 0, Rows: r.rows, Partition: r.partition && r.kind != 'i' && r.kind != 'I'}
	if owner != nil {
		n.Of = d.relName(owner).String()
	}
	return n
}

func (d *namesOf) relName(r *classRow) RelName {
	n := RelName{Database: d.database, Schema: d.schemas[r.namespace], Relation: r.name}
	if r.spc == pg.GlobalTablespace {
		n.Database = ""
	}
	return n
}

// toastOwner is the table of a TOAST table: its number is in the name (create_toast_table).
func toastOwner(r *classRow) (owner pg.Oid) {
	if r.kind == 't' {
		fmt.Sscanf(r.name, "pg_toast_%d", &owner)
	}
	return owner
}

// ownerIn reads the second column of a catalog's row about a relation.
func (d *namesOf) ownerIn(ctx context.Context, catalog, byRel, rel pg.Oid) (owner pg.Oid, err error) {
	table, err := d.locate(ctx, catalog)
	if err != nil {
		return 0, err
	}
	loc, err := d.locate(ctx, byRel)
	if err != nil {
		return 0, err
	}
	return owner, d.lookup(ctx, table, index(loc, mvcc.OidKey(rel)), 8, func(t heapTuple) { owner = oidAt(t.data[4:]) })
}

package timeline

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file makes the timelines of all tables of a database. A commit redefines a table if it writes or removes one of
// the table's rows in pg_class, pg_attribute, pg_inherits or pg_index. One pass over the versions of those rows finds all
// such commits, also for tables that came and went. The definitions themselves are read when a table is asked for.

// Schema has the timelines of a database's tables throughout a window. A version of a catalog row has the commits that
// wrote it (Born) and removed it (Died). Each is zero if it lies outside the window.
type Schema struct {
	window      *pageread.Window
	first, last pageread.Catalog // at the ends of the window

	commits   map[pg.Oid]map[pg.LSN]mvcc.Commit // that redefined each table, by the ends of their records
	filenodes map[pg.Oid][]pg.Oid               // that each table had; its keys are all tables
	children  map[pg.Oid][]pg.Oid               // that each table had at any time
	byName    map[string][]pg.Oid               // the tables whose changed rows of pg_class had a name, in any schema
	altered   map[tableAt][]string              // as in Definition
	classRows map[tableAt][]*mvcc.Version       // the rows of pg_class that a commit wrote, even if it replaced them

	snapshots map[pg.LSN]map[pg.Oid]*Definition // of the tables that a commit redefined; 0 has all at the start
	tables    map[pg.Oid]Definitions            // the results of Table
}

// tableAt is a table at the end of a commit record.
type tableAt struct {
	table pg.Oid
	end   pg.LSN
}

// ReadSchema finds the commits that redefined tables. The window's database must exist throughout, in one tablespace.
func ReadSchema(ctx context.Context, w *pageread.Window, first, last pageread.Catalog) (*Schema, error) {
	const pgAttribute, pgIndex, pgInherits = 1249, 2610, 2611
	s := &Schema{
		window: w, first: first, last: last,
		commits: map[pg.Oid]map[pg.LSN]mvcc.Commit{}, filenodes: map[pg.Oid][]pg.Oid{}, children: map[pg.Oid][]pg.Oid{},
		byName: map[string][]pg.Oid{}, altered: map[tableAt][]string{}, classRows: map[tableAt][]*mvcc.Version{},
		snapshots: map[pg.LSN]map[pg.Oid]*Definition{}, tables: map[pg.Oid]Definitions{},
	}
	for oid, r := range last.Relations { // any other table has lost its row of pg_class in the window
		if !pageread.IsTable(r) {
			continue
		}
		s.filenodes[oid] = []pg.Oid{r.File.Rel}
		for _, parent := range append([]pg.Oid{r.Parent}, r.Inherits...) {
			s.children[parent] = append(s.children[parent], oid)
		}
	}
	var links []*mvcc.Version
	for catalog, note := range map[pg.Oid]func(*mvcc.Version){
		pgClass:     s.noteClass,
		pgAttribute: s.noteAttribute,
		pgIndex:     s.noteIndex,
		pgInherits:  func(v *mvcc.Version) { links = append(links, v) },
	} {
		if err := w.CatalogVersions(ctx, first.Relations[catalog], last.Relations[catalog], note); err != nil {
			return nil, err
		}
	}
	s.noteLinks(links)
	return s, nil
}

const pgClass = 1259

// transient reports whether one transaction both wrote and removed a version, so that no other one saw it.
func transient(v *mvcc.Version) bool { return v.Born.End == v.Died.End }

// noteClass takes a version of a row of pg_class. A change to a TOAST table or its index counts for the owning table.
func (s *Schema) noteClass(v *mvcc.Version) {
	r := pageread.ClassRow(v.Tuple.Tuple, s.window.After.Major)
	// Transient rows count here, because they name the intermediate files of a migration. Only logged files are in the
	// history.
	if r.Persistence == 'p' {
		at := tableAt{r.Oid, v.Born.End}
		s.classRows[at] = append(s.classRows[at], v)
	}
	if transient(v) {
		return
	}
	table := r.Oid
	if r.Oid >= pg.FirstNormalOid && pageread.IsTable(r) {
		s.filenodes[table] = append(s.filenodes[table], r.File.Rel)
		s.byName[r.Name] = append(s.byName[r.Name], table)
	} else { // a TOAST table and its index are named after their table
		_, _ = fmt.Sscanf(r.Name, "pg_toast_%d", &table)
	}
	s.addCommits(table, v)
}

func (s *Schema) noteAttribute(v *mvcc.Version) {
	const attrelid = 0
	if transient(v) {
		return
	}
	at := tableAt{pageread.OidAt(v.Tuple.Tuple, attrelid), v.Born.End}
	s.altered[at] = append(s.altered[at], pageread.SecondName(v.Tuple.Tuple))
	s.addCommits(at.table, v)
}

// noteIndex counts any index, because it may be the table's key.
func (s *Schema) noteIndex(v *mvcc.Version) {
	const indrelid = 4
	s.addCommits(pageread.OidAt(v.Tuple.Tuple, indrelid), v)
}

// noteLinks takes all versions of pg_inherits. A table joins or leaves a tree together with its descendants.
func (s *Schema) noteLinks(links []*mvcc.Version) {
	const inhrelid, inhparent = 0, 4
	for _, v := range links {
		parent := pageread.OidAt(v.Tuple.Tuple, inhparent)
		s.children[parent] = append(s.children[parent], pageread.OidAt(v.Tuple.Tuple, inhrelid))
	}
	for _, v := range links {
		for _, table := range s.WithDescendants(pageread.OidAt(v.Tuple.Tuple, inhrelid)) {
			s.addCommits(table, v)
		}
	}
}

// addCommits notes that the commits that wrote and removed a catalog row redefined a table.
func (s *Schema) addCommits(table pg.Oid, v *mvcc.Version) {
	if transient(v) {
		return
	}
	if s.commits[table] == nil {
		s.commits[table] = map[pg.LSN]mvcc.Commit{}
	}
	for _, commit := range []mvcc.Commit{v.Born, v.Died} {
		if commit.End != 0 {
			s.commits[table][commit.End] = commit
		}
	}
}

// OIDs lists the tables that existed at any time, in ascending order.
func (s *Schema) OIDs() []pg.Oid { return slices.Sorted(maps.Keys(s.filenodes)) }

// Filenodes lists the numbers of the files that a table had.
func (s *Schema) Filenodes(table pg.Oid) []pg.Oid { return s.filenodes[table] }

// Commits lists those that redefined a table, in order.
func (s *Schema) Commits(table pg.Oid) []mvcc.Commit {
	return slices.SortedFunc(maps.Values(s.commits[table]), func(a, b mvcc.Commit) int { return cmp.Compare(a.End, b.End) })
}

// WithDescendants returns some tables and all that may have descended from them at any time, in ascending order.
func (s *Schema) WithDescendants(tables ...pg.Oid) []pg.Oid {
	found := map[pg.Oid]bool{}
	for todo := slices.Clone(tables); len(todo) > 0; todo = todo[1:] {
		if !found[todo[0]] {
			found[todo[0]] = true
			todo = append(todo, s.children[todo[0]]...)
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// Named lists the tables that had a name, which includes a schema, at any time. It may repeat one.
func (s *Schema) Named(ctx context.Context, name pgcatalog.RelName) (tables []pg.Oid, _ error) {
	add := func(r *pgcatalog.Relation) {
		if pageread.IsTable(r) && r.Schema == name.Schema && r.Name == name.Relation {
			tables = append(tables, r.Oid)
		}
	}
	for _, c := range []pageread.Catalog{s.first, s.last} {
		for _, r := range c.Relations {
			add(r)
		}
	}
	for _, oid := range s.byName[name.Relation] {
		if slices.Contains(tables, oid) {
			continue
		}
		list, err := s.Table(ctx, oid)
		if err != nil {
			return nil, err
		}
		for _, d := range list {
			add(d.Relation)
		}
	}
	return tables, nil
}

// Table returns the definitions that a table had while it existed. Every call returns the same pointers.
func (s *Schema) Table(ctx context.Context, table pg.Oid) (Definitions, error) {
	if list, ok := s.tables[table]; ok {
		return list, nil
	}
	t := Timeline[*Definition]{
		Lineage: s.window.Lineage.Lineage,
		Define:  func(ctx context.Context, at pg.LSN) (*Definition, error) { return s.define(ctx, table, at) },
		// define returns the same pointer until the next commit that redefines the table, so nothing is bisected.
		Equal: func(a, b *Definition) bool { return a == b },
	}
	if err := t.Read(ctx, []pg.LSN{s.window.Before.LSN, s.window.After.LSN}, s.Commits(table)); err != nil {
		return nil, err
	}
	var list Definitions
	for i, d := range t.Definitions {
		if d == nil {
			continue
		}
		d.Period = t.Periods[i]
		d.Altered = s.altered[tableAt{table, d.Began.End}]
		// Copied says that the file was filled by a rewrite. After a TRUNCATE, that rewrite copied none of the old
		// rows.
		if d.Copied && len(list) > 0 && s.truncatedFirst(list.Last(), d) {
			d.Copied = false
		}
		list = append(list, d)
	}
	s.tables[table] = list
	return list, nil
}

// define returns a table's definition at an LSN, or nil if it does not exist. It reads the catalogs at the last commit
// that redefined the table, once for all tables that this commit redefined.
func (s *Schema) define(ctx context.Context, table pg.Oid, at pg.LSN) (*Definition, error) {
	const cachedPages = 2048
	var end pg.LSN
	for candidate := range s.commits[table] {
		if candidate <= at {
			end = max(end, candidate)
		}
	}
	if snapshot := s.snapshots[end]; snapshot != nil {
		return snapshot[table], nil
	}
	m, err := s.window.Moment(ctx, max(end, s.window.Before.LSN))
	if err != nil {
		return nil, err
	}
	c, err := m.Catalog(ctx, s.window.Database)
	if err != nil {
		return nil, err
	}
	scanner := tabledef.Open(ctx, tabledef.Cached(datadir.CatalogSource(m.Past), cachedPages), m.LSN, s.window.Database)
	s.snapshots[end], err = Describe(ctx, scanner, c, func(oid pg.Oid) bool {
		_, redefined := s.commits[oid][end]
		return s.filenodes[oid] != nil && (redefined || end == 0)
	})
	return s.snapshots[end][table], err
}

// Files returns the logged files that the table had within the commit that began a definition, each with the rows of
// pg_class that this commit wrote and that name it.
func (s *Schema) Files(d *Definition) map[pg.RelFileLocator][]*mvcc.Version {
	files := map[pg.RelFileLocator][]*mvcc.Version{}
	for _, v := range s.classRows[tableAt{d.Oid, d.After}] {
		file := pageread.ClassRow(v.Tuple.Tuple, s.window.After.Major).File
		file.DB = s.window.Database
		// Tablespace 0 is the database's default, which is where pg_class itself is stored.
		file.Spc = cmp.Or(file.Spc, s.last.Relations[pgClass].File.Spc)
		files[file] = append(files[file], v)
	}
	return files
}

// truncatedFirst reports whether the commit that rewrote a table had truncated it before. A rewrite takes over the file
// of a transient table, whose OID is the file's number. Any other intermediate file came from TRUNCATE.
func (s *Schema) truncatedFirst(old, next *Definition) bool {
	for file := range s.Files(next) {
		intermediate := file != old.File && file != next.File && file.Spc == old.File.Spc
		if intermediate && s.classRows[tableAt{file.Rel, next.After}] == nil {
			return true
		}
	}
	return false
}

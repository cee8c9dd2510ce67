package rowchange

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// definition is a table from one commit that changed its catalog rows up to the next.
type definition struct {
	*pgcatalog.Relation
	*tabledef.Table
	mvcc.Range               // the positions at which it holds
	began, ended mvcc.Commit // zero at the ends of the window
	toast        stored.Toast
	root         pg.Oid   // of its partition tree
	named        bool     // it is, or descends from, one of tally.named
	altered      []string // the columns whose rows in pg_attribute began wrote
}

func (d *definition) has(column int) bool {
	return column <= len(d.Attributes) && !d.Attributes[column-1].Hidden
}

// hasLost reports whether a column has been dropped.
func (d *definition) hasLost(column int) bool { return column <= len(d.Attributes) && !d.has(column) }

// losesColumn reports whether the next definition lacks a column of this one.
func (d *definition) losesColumn(next *definition) bool {
	return slices.ContainsFunc(d.Attributes, func(a tabledef.Attribute) bool { return !a.Hidden && !next.has(a.Number) })
}

// definitions are the successive ones of a table.
type definitions []*definition

func (list definitions) last() *definition { return list[len(list)-1] }

// at returns the definition at an LSN, or the nearest one.
func (list definitions) at(lsn pg.LSN) *definition {
	for _, d := range slices.Backward(list) {
		if d.After <= lsn {
			return d
		}
	}
	return list[0]
}

// byFile splits the list where the table got another file.
func (list definitions) byFile() (parts []definitions) {
	for i, d := range list {
		if i == 0 || d.File != list[i-1].File {
			parts = append(parts, nil)
		}
		parts[len(parts)-1] = append(parts[len(parts)-1], d)
	}
	return parts
}

func (list definitions) extent() mvcc.Range {
	return mvcc.Range{After: list[0].After, Until: list.last().Until}
}

// schemaHistory reads the definitions of a database's tables throughout a window.
type schemaHistory struct {
	*tally
	ends      *database
	commits   map[pg.Oid]map[pg.LSN]mvcc.Commit // for each table of the window: those that changed its catalog rows
	filenodes map[pg.Oid][]pg.Oid               // that each had
	children  map[pg.Oid][]pg.Oid               // of each, at any time
	byName    map[string][]pg.Oid               // the tables whose changed rows of pg_class had a name
	snapshots map[pg.LSN]map[pg.Oid]*definition // of the tables that a commit changed; 0 is the start of the window
	altered   map[tableAt][]string              // as in definition
	classRows map[tableAt][]*mvcc.Version       // the rows of pg_class that a commit wrote, even if it replaced them
}

// tableAt is a table at the end of a commit record.
type tableAt struct {
	table pg.Oid
	end   pg.LSN
}

// classRow decodes relfilenode, relpersistence and relkind of a row of pg_class.
func (t *tally) classRow(v *mvcc.Version) (filenode pg.Oid, persistence, kind byte) {
	offset := 112 // of relhasindex, which relisshared and those two follow
	if t.after.Major >= 18 {
		offset += 4
	}
	flags := oidAt(v.Tuple.Tuple, offset)
	return oidAt(v.Tuple.Tuple, 88), byte(flags >> 16), byte(flags >> 24)
}

func (t *tally) schemaHistory(ctx context.Context) (h *schemaHistory, err error) {
	h = &schemaHistory{tally: t, commits: map[pg.Oid]map[pg.LSN]mvcc.Commit{}, filenodes: map[pg.Oid][]pg.Oid{},
		children: map[pg.Oid][]pg.Oid{}, byName: map[string][]pg.Oid{},
		snapshots: map[pg.LSN]map[pg.Oid]*definition{}, altered: map[tableAt][]string{}, classRows: map[tableAt][]*mvcc.Version{}}
	if err := t.refuseMovedDatabase(ctx); err != nil {
		return nil, err
	}
	if h.ends, err = openDatabase(ctx, t.before, t.after, t.db); err != nil {
		return nil, err
	}
	children := h.children
	for _, p := range h.ends.tables() {
		for _, parent := range append([]pg.Oid{p.latest().Parent}, p.latest().Inherits...) {
			children[parent] = append(children[parent], p.latest().Oid)
		}
		h.filenodes[p.latest().Oid] = []pg.Oid{p.latest().File.Rel}
	}
	var links []*mvcc.Version // of pg_inherits
	for _, catalog := range []pg.Oid{pgClass, pgAttribute, pgInherits, pgIndex} {
		err := t.catalogVersions(ctx, h.ends.pair(catalog), func(v *mvcc.Version) {
			oid := oidAt(v.Tuple.Tuple, 0)
			if catalog == pgInherits {
				parent := oidAt(v.Tuple.Tuple, 4)
				children[parent] = append(children[parent], oid)
			}
			if catalog == pgClass {
				at := tableAt{oid, v.Born.End}
				if _, persistence, _ := t.classRow(v); persistence == 'p' {
					h.classRows[at] = append(h.classRows[at], v)
				}
			}
			if v.Born.End == v.Died.End {
				return
			}
			switch catalog {
			case pgAttribute:
				at := tableAt{oid, v.Born.End}
				h.altered[at] = append(h.altered[at], secondName(v.Tuple.Tuple))
			case pgInherits:
				links = append(links, v)
			case pgIndex: // the key may change
				oid = oidAt(v.Tuple.Tuple, 4)
			case pgClass:
				filenode, persistence, kind := t.classRow(v)
				if oid >= pg.FirstNormalOid && isTable(&pgcatalog.Relation{Kind: kind, Persistence: persistence}) {
					h.filenodes[oid] = append(h.filenodes[oid], filenode)
					name := secondName(v.Tuple.Tuple)
					h.byName[name] = append(h.byName[name], oid)
				} else { // a TOAST table and its index are named after their table
					_, _ = fmt.Sscanf(secondName(v.Tuple.Tuple), "pg_toast_%d", &oid)
				}
			}
			h.addCommits(oid, v)
		})
		if err != nil {
			return nil, err
		}
	}
	for _, v := range links { // a table joins or leaves a tree with all its descendants
		tree := []pg.Oid{oidAt(v.Tuple.Tuple, 0)}
		for i := 0; i < len(tree); i++ {
			h.addCommits(tree[i], v)
			tree = appendNew(tree, children[tree[i]]...)
		}
	}
	return h, nil
}

// addCommits notes that the commits that wrote and removed a catalog row redefined a table.
func (h *schemaHistory) addCommits(table pg.Oid, v *mvcc.Version) {
	if h.commits[table] == nil {
		h.commits[table] = map[pg.LSN]mvcc.Commit{}
	}
	h.commits[table][v.Born.End], h.commits[table][v.Died.End] = v.Born, v.Died
	delete(h.commits[table], 0)
}

// oids lists the tables that existed at any time.
func (h *schemaHistory) oids() []pg.Oid { return slices.Sorted(maps.Keys(h.filenodes)) }

func (h *schemaHistory) definitions(ctx context.Context, table pg.Oid) (list definitions, _ error) {
	var previous *definition
	for _, end := range slices.Insert(slices.Sorted(maps.Keys(h.commits[table])), 0, 0) {
		commit := h.commits[table][end]
		if h.snapshots[end] == nil {
			if err := h.readSnapshot(ctx, commit); err != nil {
				return nil, err
			}
		}
		if previous != nil {
			previous.ended, previous.Until = commit, commit.Start
			if d := h.snapshots[end][table]; d != nil && d.Copied && h.truncatedFirst(previous.Relation, d.Relation, d.After) {
				d.Copied = false
			}
		}
		if previous = h.snapshots[end][table]; previous != nil {
			list = append(list, previous)
		}
	}
	return list, nil
}

// truncatedFirst reports whether the commit that rewrote a table also gave it a file that no transient table had.
func (h *schemaHistory) truncatedFirst(old, next *pgcatalog.Relation, commit pg.LSN) bool {
	return slices.ContainsFunc(h.classRows[tableAt{next.Oid, commit}], func(v *mvcc.Version) bool {
		file := h.classFile(v)
		return file != old.File && file != next.File && file.Spc == old.File.Spc && h.classRows[tableAt{file.Rel, commit}] == nil
	})
}

// classFile returns the file that a row of pg_class names.
func (h *schemaHistory) classFile(v *mvcc.Version) pg.RelFileLocator {
	const reltablespace = 92
	filenode, _, _ := h.classRow(v)
	return pg.RelFileLocator{Spc: cmp.Or(oidAt(v.Tuple.Tuple, reltablespace), h.ends.pair(pgClass).latest().File.Spc), DB: h.db, Rel: filenode}
}

func (h *schemaHistory) readSnapshot(ctx context.Context, commit mvcc.Commit) error {
	m, err := h.source.moment(ctx, h.after.At.Branch, max(commit.End, h.before.LSN))
	if err != nil {
		return err
	}
	c, err := m.Catalog(ctx, h.db)
	if err != nil {
		return err
	}
	h.addNamed(c)
	s, snapshot := tabledef.Open(ctx, tabledef.Cached(datadir.CatalogSource(m.Past), cachedPages), m.LSN, h.db), map[pg.Oid]*definition{}
	for oid, table := range s.Tables(ctx, func(oid pg.Oid) bool { return h.filenodes[oid] != nil && h.commits[oid][commit.End] == commit }) {
		r := c.Relations[oid]
		d := &definition{Relation: r, Table: table, Range: mvcc.Range{After: m.LSN, Until: h.after.LSN}, began: commit,
			altered: h.altered[tableAt{oid, commit.End}], root: c.Root(r).Oid, named: c.Under(oid, h.named)}
		snapshot[oid] = d
		if table.ToastIndex != 0 {
			d.toast = stored.Toast{Heap: c.Relations[table.Toast].File, Index: c.Relations[table.ToastIndex].File}
		}
	}
	h.snapshots[commit.End] = snapshot
	return s.Err
}

// databases returns a tally for each database that exists at either end of the compared span.
func (c *comparison) databases(ctx context.Context, since pg.LSN) (map[pg.Oid]*tally, error) {
	tallies := map[pg.Oid]*tally{}
	for _, m := range []*pageread.Moment{c.before, c.after} {
		names, err := m.Names(ctx)
		if err != nil {
			return nil, err
		}
		for db := range names.Databases() {
			if tallies[db] == nil {
				t := c.tally()
				t.db, t.since, tallies[db] = db, since, t
				if err := t.clampToDatabase(ctx, m.LSN); err != nil {
					return nil, err
				}
			}
		}
	}
	return tallies, nil
}

package objects

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/sequences"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file compares snapshots, and adds up the changes of all runs.

// Difference is the net effect of some transactions on the objects of a database, and on the shared ones.
type Difference struct {
	Database    string
	DatabaseOID pg.Oid                   // 0 if no object changed
	DDL         []*rowchange.Transaction // those that may have run DDL, in commit order

	// The lists are sorted by label, and include the parts of objects; see Labels.
	Destroyed []*Object
	Revoked   []*Object // they remain; their Grants are the privileges that they lost
	Created   []*Object
	Altered   []*Object // including indexes, constraints and the like that were created again under their names

	Former Snapshot // the first versions of the Altered objects, unless they were created again

	Redefined    []Redefinition
	inSuccessors []Redefinition // those of the parts of tables that were dropped and created again

	Alterations []string // a phrase for each altered object, with what changed

	// Opened has the tables that gained readers, or whose owner, row security or policies changed.
	Opened map[pg.Oid]bool
}

// Restores reports whether the transactions destroyed an object or revoked a privilege.
func (d *Difference) Restores() bool { return len(Labels(d.Destroyed))+len(d.Revoked) > 0 }

// Labels names the objects of a list, other than internal ones and the parts of listed relations and types.
func Labels(list []*Object) (labels []string) {
	listed := map[ID]bool{}
	for _, o := range list {
		listed[o.ID] = true
	}
	for _, o := range list {
		if !o.Internal && !listed[o.Whole] {
			labels = append(labels, o.Label)
		}
	}
	return labels
}

// Compare returns what a set of transactions did to objects. It reads no page for a set that is known to have no DDL. It
// fails if objects of several databases changed.
func Compare(ctx context.Context, source *rowchange.Source, set *rowchange.Set) (*Difference, error) {
	c := newComparison(source, set.Branch)
	databases, err := c.findDDL(ctx, source.Pages, set)
	if err != nil {
		return nil, err
	}
	for _, db := range slices.Sorted(maps.Keys(databases)) {
		c.previous = nil
		if err := c.compare(ctx, db, c.DDL); err != nil {
			return nil, fmt.Errorf("could not compare the objects of database %q: %w", databases[db], err)
		}
	}
	return c.finish(databases[c.DatabaseOID]), nil
}

func newComparison(source *rowchange.Source, branch uint32) *comparison {
	const cachedPages = 4096
	c := &comparison{
		src:       tabledef.Cached(datadir.CatalogSource(source.Pages.Past(branch)), cachedPages),
		destroyed: Snapshot{}, revoked: Snapshot{}, created: Snapshot{}, altered: Snapshot{}, interfered: Snapshot{},
	}
	c.Former = Snapshot{}
	c.Opened = map[pg.Oid]bool{}
	return c
}

// finish turns the recorded changes into a Difference. A part that was destroyed and created again under its name in the
// same whole counts as altered. That excludes columns and sequences, which have lost their values.
func (c *comparison) finish(database string) *Difference {
	c.findRedefinitions()
	successors := map[string]*Object{}
	for _, o := range c.created {
		successors[o.Label] = o
	}
	for id, o := range c.destroyed { // as by REINDEX CONCURRENTLY and ALTER COLUMN TYPE
		if s := successors[o.Label]; s != nil && o.Column == 0 && o.Whole != (ID{}) && s.Whole == o.Whole && o.Kind != "sequence" {
			c.altered[s.ID] = s
			delete(c.destroyed, id)
			delete(c.created, s.ID)
		}
	}
	c.Database = database
	c.Destroyed = c.destroyed.sorted()
	c.Revoked = c.revoked.sorted()
	c.Created = c.created.sorted()
	c.Altered = c.altered.sorted()
	c.Alterations = c.alterations()
	return new(c.Difference)
}

// LastValues returns the values that the destroyed sequences had when they were dropped, unless they were never used.
// db is the database that had them.
//
// A binary search finds the last DDL transaction before whose commit a sequence's file still exists. Its result is not
// needed, because the last successful probe leaves the value in the map.
func (d *Difference) LastValues(ctx context.Context, src pgcatalog.Source, db pg.Oid) (map[pg.Oid]int64, error) {
	names, err := pgcatalog.OpenNames(ctx, src, d.DDL[0].Start)
	if err != nil {
		return nil, err
	}
	relations, err := names.Relations(ctx, db)
	values := map[pg.Oid]int64{}
	for _, o := range d.Destroyed {
		r := relations[o.OID]
		if o.Kind != "sequence" || r == nil || r.Persistence != 'p' {
			continue
		}
		sort.Search(len(d.DDL), func(i int) bool { // each read that finds the file is later than those before it
			failed := sequences.Logged(ctx, src, r.File, d.DDL[i].Start, func(value int64) { values[o.OID] = value })
			if !errors.Is(failed, mvcc.ErrAbsent) {
				err = cmp.Or(err, failed)
			}
			return failed != nil
		})
	}
	return values, err
}

// comparison builds a Difference, run by run.
type comparison struct {
	Difference
	src    pgcatalog.Source
	others []pageapi.LSNRange // in which other transactions may have run DDL
	local  bool               // an object of DatabaseOID has changed, and not only a shared one

	destroyed, revoked, created, altered Snapshot

	previous   Snapshot // after the last run
	interfered Snapshot // what other transactions changed between the runs
}

// findDDL sets c.DDL and c.others, and returns the databases to compare.
//
// The nodes' notes tell which transactions ran DDL, and in which database. Where the notes are partial or have gaps, any
// transaction may have, unless it is known to be Plain. Databases that were created or dropped in the meantime are left
// out.
func (c *comparison) findDDL(ctx context.Context, pages *pageapi.Client, set *rowchange.Set) (map[pg.Oid]string, error) {
	// Plain means that the notes show no DDL. They miss DDL on a domain beside a temporary table, so WroteTypesIn
	// returns the database in which a Plain transaction wrote types or constraints, or 0.
	if !slices.ContainsFunc(set.Transactions, func(t *rowchange.Transaction) bool { return !t.KnownWithoutDDL || t.WroteTypesIn() != 0 }) {
		return nil, nil
	}
	// The huge minimum of rows leaves out the transactions that are notable only for their size.
	notes, err := pages.Notable(ctx, pageapi.Position{Branch: set.Branch, LSN: set.Last().End}, set.First().Start, 1<<62)
	if err != nil { // without notes the comparison only takes longer
		notes = &pageapi.Notable{Gaps: []pageapi.LSNRange{{At: set.Last().End}}}
	}
	c.others = slices.Clone(notes.Gaps)
	noted, used := map[pg.LSN]pg.Oid{}, map[pg.Oid]bool{} // database 0 stands for all
	for _, n := range notes.Transactions {
		switch {
		case !n.DDL && !n.Partial:
		case set.Contains(n.XID):
			noted[n.End] = n.Database
		default:
			c.others = append(c.others, pageapi.LSNRange{After: n.Start, At: n.End})
		}
	}
	for _, t := range set.Transactions {
		if db := t.WroteTypesIn(); db != 0 {
			noted[t.End] = db
		}
		if db, ok := noted[t.End]; ok || (!t.KnownWithoutDDL && overlaps(notes.Gaps, t, t)) {
			c.DDL, used[db] = append(c.DDL, t), true
		}
	}
	if len(c.DDL) == 0 {
		return nil, nil
	}
	before, err := pgcatalog.OpenNames(ctx, c.src, c.DDL[0].Start)
	if err != nil {
		return nil, err
	}
	after, err := pgcatalog.OpenNames(ctx, c.src, set.Last().End)
	if err != nil {
		return nil, err
	}
	databases, remaining := before.Databases(), after.Databases()
	maps.DeleteFunc(databases, func(db pg.Oid, _ string) bool { return (!used[0] && !used[db]) || remaining[db] == "" })
	return databases, nil
}

func overlaps(ranges []pageapi.LSNRange, first, last *rowchange.Transaction) bool {
	return slices.ContainsFunc(ranges, func(r pageapi.LSNRange) bool { return r.After < last.End && r.At > first.Start })
}

// compare adds the changes of consecutive selected transactions. It bisects them until no other transaction's DDL lies in
// between, and then records each object that differs between the two ends.
func (c *comparison) compare(ctx context.Context, db pg.Oid, run []*rowchange.Transaction) error {
	first, last := run[0], run[len(run)-1]
	after, err := Read(ctx, c.src, last.End, db)
	if err != nil {
		return err
	}
	before, err := Read(ctx, c.src, first.Start, db)
	if err != nil {
		return err
	}
	if half := len(run) / 2; half > 0 && overlaps(c.others, first, last) {
		// Equal ends hide an object that another transaction created and a member dropped. Only long runs, which come
		// from history without notes, take that shortcut.
		if half > 32 && maps.EqualFunc(before, after, (*Object).equal) {
			return nil
		} else if err := c.compare(ctx, db, run[:half]); err != nil {
			return err
		}
		return c.compare(ctx, db, run[half:])
	}
	// What has changed since the previous run is the work of other transactions. An object whose label changed, as by a
	// rename, does not count.
	for id, o := range before {
		if p := c.previous[id]; c.previous != nil && !o.equal(p) && (p == nil || p.Label == o.Label) {
			c.interfered[id] = o
		}
	}
	c.previous = after
	all := maps.Clone(before)
	maps.Copy(all, after)
	for id, o := range all {
		if before[id].equal(after[id]) {
			continue
		}
		if !o.Catalog.Shared && c.local && c.DatabaseOID != db {
			return pageapi.Errorf(pageapi.Invalid, "the transactions also ran DDL in another database: run the command once for each database")
		} else if !c.local {
			c.DatabaseOID, c.local = db, !o.Catalog.Shared
		}
		if old := before[id]; old != nil {
			c.markLosses(old, before, after, first.XID)
		}
		c.recordOpening(before[id], after[id])
		c.record(id, before[id], after[id])
	}
	return nil
}

// markLosses records what an undo cannot restore of an object that the run from a transaction on has changed.
func (c *comparison) markLosses(old *Object, before, after Snapshot, first pg.TransactionID) {
	if after[old.ID] == nil && after[old.Whole] != nil && after[old.Extension] != nil {
		old.Internal = false // a part of an extension's table was dropped alone, so CREATE EXTENSION will not bring it back
	}
	// An attribute is a field of a composite type. An Internal object comes and goes with another.
	if old.Kind == "attribute" && after[old.Whole] != nil {
		old.Irrecoverable = partOfValues
	} else if c.interfered[old.ID] != nil && !old.Internal {
		old.Irrecoverable = fmt.Sprintf("another transaction created or altered it in between, so undo those from %d on first", first)
	}
	if old.Kind == "column" && after[old.ID] == nil && after[old.Whole] != nil {
		old.Gaps = before.fieldGaps(old, after)
	}
}

// recordOpening adds to c.Opened. One of the object's versions may be nil.
func (c *comparison) recordOpening(before, after *Object) {
	if o := cmp.Or(after, before); o.Class == policies {
		c.Opened[o.Whole.OID] = true
	}
	if before == nil || after == nil || after.Class != Relations {
		return
	}
	gained := slices.ContainsFunc(after.Grants, func(g Grant) bool { return g.Privilege == "SELECT" && !slices.Contains(before.Grants, g) })
	if gained || before.Owner != after.Owner || before.rowSecurity != after.rowSecurity {
		c.Opened[after.OID] = true
	}
}

// record adds the change of an object in one run to the net effect. One of its versions may be nil.
//
//   - An object that an earlier run created stays a created one, or is forgotten if it is dropped.
//   - Any other dropped object is destroyed, whatever happened to it before.
//   - A surviving object is altered if its definition changed, or if anyone but its owner gained a privilege.
//   - It is also revoked while it lacks a privilege that it had, other than those of a former owner.
func (c *comparison) record(id ID, before, after *Object) {
	switch {
	case after == nil && c.created[id] != nil:
		delete(c.created, id)
	case after == nil:
		c.destroyed[id] = before
		delete(c.altered, id)
		delete(c.revoked, id)
	case before == nil || c.created[id] != nil:
		c.created[id] = after
	default:
		if before.definition != after.definition || slices.ContainsFunc(after.Grants, func(g Grant) bool {
			return (g.Grantee == 0 || g.Grantee != after.Owner) && !slices.Contains(before.Grants, g)
		}) {
			c.altered[id] = after
			c.Former[id] = cmp.Or(c.Former[id], new(*before))
		}
		// The Grants of a policy are its roles.
		if after.Class == policies && c.altered[id] != nil {
			return // its roles were replaced, not merely removed
		}
		lost := cmp.Or(c.revoked[id], before)
		lost.Grants = slices.DeleteFunc(slices.Concat(lost.Grants, before.Grants), func(g Grant) bool {
			return slices.Contains(after.Grants, g) || (g.Grantee == before.Owner && before.Owner != after.Owner)
		})
		c.revoked[id] = lost
		if len(lost.Grants) == 0 {
			delete(c.revoked, id)
		}
	}
}

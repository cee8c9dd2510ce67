package rowchange

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file drives NetChanges. Comparing the moments before and after a set would mix in the work of other transactions,
// so it finds the tables that members may have written, and has graph.go follow the rows of each. It also reports the DDL
// of members, and the tables that cannot be read.

// NetChanges calls fn once for each row that a set of transactions changed, one table or partition tree after another.
// fn may keep the values. The caller keeps garbage collection away from the transactions.
func (s *Source) NetChanges(ctx context.Context, set *Set, f Filter, fn func(Change) error) (_ *Report, err error) {
	switch len(set.Transactions) {
	case 0:
		return &Report{}, nil
	case 1:
		return s.Changes(ctx, set.First(), f, fn)
	}
	c, err := s.newComparison(ctx, Span{Branch: set.Branch, From: set.First().Start, To: set.Last().End}, anyCommits)
	if err != nil {
		return nil, err
	}
	c.Filter = f
	c.fn = fn
	c.clones = s.newClones(c.before, c.after)
	defer func() { err = session.JoinClose(err, c.clones.Close()) }()
	n := &netting{comparison: c, set: set, writers: map[filenode][]*Transaction{}}
	// Another transaction may have run DDL before the first member began, and commit between the members. Beyond
	// maxListed transactions, reading whole catalogs is cheaper than finding the oldest.
	const maxListed = 2 << 20
	since := allBlocks
	if c.after.Counters.NextXID <= c.before.Counters.NextXID+maxListed {
		if since, err = pageread.Since(ctx, s.Pages, c.before, c.after.At); err != nil {
			return nil, err
		}
	}
	databases, err := c.databases(ctx, since)
	if err != nil {
		return nil, err
	}
	if err := n.lookUpTables(ctx, databases); err != nil {
		return nil, err
	}
	written, err := n.findWriters(ctx, databases)
	if err != nil {
		return nil, err
	}
	for _, db := range slices.Sorted(maps.Keys(databases)) {
		t := databases[db]
		mayBeWritten := written[db] || written[anyDatabase]
		if len(t.namedOIDs) > 0 || (len(f.Tables) == 0 && mayBeWritten) {
			if err := n.database(ctx, t); err != nil {
				return nil, err
			}
		}
	}
	// If the members left no other trace, they probably wrote tables of which the history shows nothing.
	if len(c.report.Tables)+len(c.report.Events)+len(c.report.Unreadable) == 0 && !c.sawWrittenTuples {
		c.report.Unreadable = c.unobservableTables
	} else if len(c.unobservableTables) > 0 {
		c.report.Notes = append(c.report.Notes, unknownNote(c.unobservableTables))
	}
	return &c.report, nil
}

// netting is one call of NetChanges for several transactions.
//
// The comparison supplies the filter and the report.
type netting struct {
	*comparison
	set       *Set
	writers   map[filenode][]*Transaction // the members that may have written each file; the zero key stands for all
	inspected []*Transaction              // the members whose events are in the report
}

// filenode is a file without its tablespace.
type filenode struct{ db, number pg.Oid }

func (n *netting) writersOf(db, number pg.Oid) []*Transaction {
	return slices.Concat(n.writers[filenode{db, number}], n.writers[filenode{}])
}

// lookUpTables adds each table of the filter to the scope of its database.
func (n *netting) lookUpTables(ctx context.Context, databases map[pg.Oid]*scope) error {
	for _, name := range n.Tables {
		name, err := n.source.encodeName(ctx, name, n.before, n.after)
		if err != nil {
			return err
		}
		t := n.scope()
		if err := t.findTable(ctx, name); err != nil {
			return err
		}
		if d := databases[t.Database]; d != nil {
			d.names = append(d.names, t.names...)
			maps.Copy(d.namedOIDs, t.namedOIDs)
		}
	}
	return nil
}

// anyDatabase stands for all databases, as for a write to a shared catalog or to unknown files.
const anyDatabase pg.Oid = 0

// findWriters sets n.writers, and returns the databases that the members may have written.
//
// The files of a member without DDL are known from the nodes' notes. Any other member counts as a writer of every file that
// changed around its time, or of all files if the history does not reach back to its first write.
func (n *netting) findWriters(ctx context.Context, databases map[pg.Oid]*scope) (map[pg.Oid]bool, error) {
	written := map[pg.Oid]bool{}
	add := func(file pg.RelFileLocator, members ...*Transaction) {
		key := filenode{file.DB, file.Rel}
		n.writers[key], written[file.DB] = append(n.writers[key], members...), true
	}
	var others []*Transaction
	for _, t := range n.set.Transactions {
		if t.foundOffMain() {
			n.report.Notes = appendNew(n.report.Notes, t.Note)
		}
		if !t.KnownWithoutDDL {
			others = append(others, t)
		} else if len(t.files) == 0 { // it may have written unlogged tables
			written[anyDatabase] = true
		}
		for _, file := range t.files {
			add(file, t)
		}
	}
	for _, w := range windows(others) {
		changed, err := pageread.ChangedBlocks(ctx, n.source.Pages, pageapi.Position{Branch: n.set.Branch, LSN: w.Until}, w.since, nil)
		if err != nil {
			return nil, err
		} else if changed == nil {
			add(pg.RelFileLocator{}, w.members...)
		}
		for file := range changed {
			add(file, w.members...)
		}
	}
	for db := range written {
		if db != anyDatabase && databases[db] == nil {
			return nil, pageapi.Errorf(pageapi.Invalid, "database %d was both created and dropped between the transactions; select a shorter span", db)
		}
	}
	return written, nil
}

// database emits the changes in one database.
//
// It groups the tables that members may have affected into trees, and reads one tree at a time. A damaged page, an SQL
// error of a clone or an inexact result makes only that tree unreadable. Any other error ends the call.
func (n *netting) database(ctx context.Context, t *scope) error {
	if err := t.readSchema(ctx); err != nil {
		return err
	}
	trees, selected := map[pg.Oid][]timeline.Definitions{}, map[pg.Oid]bool{}
	for _, oid := range t.schema.OIDs() {
		if !n.mayAffect(t, oid) {
			continue
		}
		list, err := t.schema.Table(ctx, oid)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(list, func(d *timeline.Definition) bool { return t.underNamedTable(d) || len(n.Tables) == 0 }) {
			continue
		}
		root := list.Last().Root
		// The root of a dropped partition may since have been attached to another tree.
		if r := t.catalogsAtEnds.new.Relations[root]; r != nil {
			root = t.catalogsAtEnds.new.Root(r).Oid
		}
		trees[root], selected[oid] = append(trees[root], list), true
		if err := n.checkReadable(ctx, t, list); err != nil {
			return err
		}
	}
	if err := n.events(ctx, t, selected); err != nil {
		return err
	}
	values := newValueReader(t, n.clones)
	defer values.close(ctx)
	for _, root := range slices.Sorted(maps.Keys(trees)) {
		err := n.tree(ctx, values, root, trees[root])
		// Neither an error of the caller's function nor a clone that failed to start (clones.Err) is the fault of a
		// table.
		if theirs, ok := errors.AsType[callbackError](err); ok {
			return theirs.error
		}
		_, refused := errors.AsType[*pgconn.PgError](err)
		_, ambiguous := errors.AsType[inexact](err)
		for _, list := range trees[root] {
			r := list.Last().Relation
			if (refused || ambiguous || isDamage(err)) && ctx.Err() == nil && n.clones.Err == nil {
				n.reportFailure(t.catalogsAtEnds, r, err)
			} else if err != nil {
				return fmt.Errorf("could not read table %s: %w", nameOf(r), err)
			}
		}
		// Discard the tuples that a failed tree left queued for printing.
		values.pending = nil
	}
	return nil
}

// inexact says why the net changes of a table cannot be told exactly.
type inexact struct{ error }

// mayAffect reports whether a member may have written or redefined a table. It holds for every table whose rows are not
// in the history, so that checkReadable sees those.
func (n *netting) mayAffect(t *scope, table pg.Oid) bool {
	for _, c := range t.schema.Commits(table) {
		if n.set.Contains(c.XID) {
			return true
		}
	}
	p := t.catalogsAtEnds.pair(table)
	return pageread.WhyUnreadable(p.old)+pageread.WhyUnreadable(p.new) != "" ||
		slices.ContainsFunc(t.schema.Filenodes(table), func(number pg.Oid) bool { return len(n.writersOf(t.Database, number)) > 0 })
}

// checkReadable reports a table whose rows are not in the history.
//
// The table is unreadable if the user named it, or if its blocks changed around the members' commits. Otherwise it goes
// to n.unobservableTables, unless it is a foreign table.
func (n *netting) checkReadable(ctx context.Context, t *scope, list timeline.Definitions) error {
	for _, d := range list {
		reason, written := pageread.WhyUnreadable(d.Relation), t.underNamedTable(d)
		if reason == "" || (d.Kind == pageread.ForeignTable && !t.underNamedTable(d)) {
			continue
		}
		for _, w := range windows(n.set.Transactions) {
			r := mvcc.Range{After: max(w.After, d.After), Until: min(w.Until, d.Until)}
			if !written && d.Persistence != pageread.Unlogged && r.After < r.Until {
				blocks, err := t.Blocks(ctx, d.File, w.since, r)
				if err != nil {
					return err
				}
				written = len(blocks) > 0
			}
		}
		u := t.catalogsAtEnds.unreadable(d.Relation, reason)
		if written {
			n.report.Unreadable = appendNew(n.report.Unreadable, u)
		} else {
			n.unobservableTables = appendNew(n.unobservableTables, u)
		}
	}
	return nil
}

// events reports what the members did to system catalogs, one commit after another.
//
// The versions of the catalogs' rows tell which members ran DDL. Each of those is then compared on its own, without
// rows. If the filter names tables, only the events of the selected ones are kept.
func (n *netting) events(ctx context.Context, t *scope, selected map[pg.Oid]bool) (err error) {
	members := map[*Transaction]bool{}
	for _, p := range t.catalogsAtEnds.pairs(func(r *pgcatalog.Relation) bool { return pageread.IsSystem(r) && r.Kind == pageread.OrdinaryTable }) {
		r := p.new
		if r.Oid == pgStatistic || r.Oid == pgStatisticExtData || (p.sameFile() && len(n.writersOf(r.File.DB, r.File.Rel)) == 0) {
			continue
		}
		err := t.catalogVersions(ctx, p, func(v *mvcc.Version) {
			for _, member := range []*Transaction{n.set.Of(v.Born.XID), n.set.Of(v.Died.XID)} {
				switch {
				case member == nil || v.Born == v.Died:
				case r.Oid != pgLargeobject && r.Oid != pgLargeobjectMetadata:
					members[member] = true
				case len(n.Tables) == 0:
					n.report.Unreadable = appendNew(n.report.Unreadable, t.catalogsAtEnds.unreadable(r, "large objects were changed, and they are not compared"))
				}
			}
		})
		if err != nil {
			return err
		}
	}
	for _, member := range n.set.Transactions {
		if !members[member] || member.KnownWithoutDDL || slices.Contains(n.inspected, member) {
			continue
		}
		report, err := n.source.compareWithoutRows(ctx, member)
		if err != nil {
			return err
		}
		if len(n.Tables) > 0 {
			report.Events = slices.DeleteFunc(report.Events, func(e Event) bool { return !selected[e.OID] || e.Database != t.catalogsAtEnds.name() })
		} else {
			// The comparison covers all databases, so it must not be repeated for the next one.
			n.inspected = append(n.inspected, member)
			if len(report.Events) > 0 {
				n.report.Unreadable = appendNew(n.report.Unreadable, report.Unreadable...)
			}
		}
		n.report.Events = append(n.report.Events, report.Events...)
	}
	if len(n.Tables) > 0 {
		t.catalogsAtEnds.namedOIDs = t.namedOIDs
		n.report.Unreadable, err = t.catalogsAtEnds.appendCompressedHypertables(ctx, n.report.Unreadable, t.Before, t.After)
	}
	return err
}

// compareWithoutRows reports the events of a transaction, and the tables that are known to be unreadable.
func (s *Source) compareWithoutRows(ctx context.Context, t *Transaction) (*Report, error) {
	return s.compare(ctx, t.span(), t, Filter{}, nil)
}

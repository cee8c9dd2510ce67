package changelist

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file resolves notes into transactions with names and events; describeAll is its entry point. The WAL has no
// statements, so DDL is inferred by comparing the catalogs at the start and at the end of the commit record. For
// example, a relation that only the former have was dropped, and a table whose file differs was truncated or rewritten.

// Each note with DDL costs some round trips, so batches of consecutive notes are resolved side by side.
const (
	workers   = 8
	ddlPerRun = 64
)

// describeAll returns a transaction for each note, in the same order. A corrupt catalog makes only the transactions
// that need it partial. Any other error fails the call.
func describeAll(ctx context.Context, c *pageapi.Client, branch uint32, notes *pageapi.Notable, progress func(done, total int)) ([]Transaction, error) {
	out := make([]Transaction, len(notes.Transactions))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(workers)
	var mu sync.Mutex
	done := 0
	for first := 0; first < len(out); {
		// A batch ends after some notes with DDL. The others cost next to nothing.
		from, end := first, first
		for ddl := 0; end < len(out) && ddl < ddlPerRun; end++ {
			if notes.Transactions[end].DDL {
				ddl++
			}
		}
		first = end
		group.Go(func() (failure error) {
			defer recoverTo(&failure)
			r := &resolver{source: datadir.CatalogSource(c.Past(branch)), gaps: notes.Gaps}
			for i := from; i < end; i++ {
				t, err := r.describe(ctx, &notes.Transactions[i])
				if pageapi.CodeOf(err) == pageapi.Corrupt {
					t.Partial, t.damage = true, err
				} else if err != nil {
					return fmt.Errorf("could not read the catalogs for transaction %d: %w", t.XID, err)
				}
				out[i] = t
				mu.Lock()
				done++
				progress(done, len(out))
				mu.Unlock()
			}
			return nil
		})
	}
	return out, group.Wait()
}

// recoverTo turns a panic into an error. Nodes describe notes too, and one source's catalogs must not stop them.
func recoverTo(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("internal error while reading the catalogs: %v\n%s", p, debug.Stack())
	}
}

// resolver turns notes into names and events. It takes the notes in commit order.
type resolver struct {
	source pgcatalog.Source
	gaps   []pageapi.LSNRange // where notes may be missing
	// current is valid until the next note with DDL, since permanent relations change in no other transaction.
	current *catalogs
}

// catalogs caches lookups at one LSN.
type catalogs struct {
	*pgcatalog.Names
	at    pg.LSN
	files map[pg.RelFileLocator]*pgcatalog.Named // nil for a file that no relation has
}

// at returns catalogs that are right at an LSN. It reuses the current ones unless a gap, which may hide DDL, lies
// between.
func (r *resolver) at(ctx context.Context, lsn pg.LSN) (*catalogs, error) {
	if c := r.current; c != nil && !slices.ContainsFunc(r.gaps, func(g pageapi.LSNRange) bool { return g.After < lsn && g.At > c.at }) {
		return c, nil
	}
	names, err := pgcatalog.OpenNames(ctx, r.cached(), lsn)
	if err != nil {
		return nil, err
	}
	r.current = &catalogs{names, lsn, map[pg.RelFileLocator]*pgcatalog.Named{}}
	return r.current, nil
}

func (r *resolver) cached() pgcatalog.Source { return tabledef.Cached(r.source, 1024) }

// after returns the catalogs after a transaction with DDL. If that changed only ordinary relations, most of what is known
// of the catalogs before it stays right.
//
// The catalogs are opened anew if the note does not tell which relations changed, or if the transaction may have
// redefined a catalog or changed a database or a schema.
func (r *resolver) after(ctx context.Context, before *catalogs, note *pageapi.NotableTransaction) (*catalogs, error) {
	r.current = nil
	// A Partial note has incomplete counts and lists. Relations is in ascending order, so a catalog would be first.
	if note.Partial || len(note.Relations) == 0 || note.Relations[0] < pg.FirstNormalOid {
		return r.at(ctx, note.End)
	}
	for _, f := range note.Files {
		named, err := before.byFile(ctx, f.File)
		if err != nil {
			return nil, err
		}
		rewritten := named == nil && f.File.Spc == pg.GlobalTablespace // Relations never lists a shared catalog
		if rewritten || isCatalog(named) && (named.Relation == "pg_database" || named.Relation == "pg_namespace") {
			return r.at(ctx, note.End)
		}
	}
	files := maps.Clone(before.files)
	maps.DeleteFunc(files, func(_ pg.RelFileLocator, named *pgcatalog.Named) bool { return !isCatalog(named) })
	r.current = &catalogs{before.After(r.cached(), note.End, note.XID), note.End, files}
	return r.current, nil
}

func isCatalog(n *pgcatalog.Named) bool {
	return n != nil && n.Schema == "pg_catalog" && n.Oid < pg.FirstNormalOid
}

// byFile returns nil if no relation has the file.
func (c *catalogs) byFile(ctx context.Context, file pg.RelFileLocator) (*pgcatalog.Named, error) {
	if named, ok := c.files[file]; ok {
		return named, nil
	}
	named, ok, err := c.Of(ctx, file)
	if err != nil {
		return nil, err
	}
	if c.files[file] = nil; ok {
		c.files[file] = &named
	}
	return c.files[file], nil
}

// byOid returns nil if the relation does not exist, is temporary, or belongs to TOAST.
func (c *catalogs) byOid(ctx context.Context, db, rel pg.Oid) (*pgcatalog.Named, error) {
	named, ok, err := c.ByOid(ctx, db, rel)
	if !ok || isToast(&named) || strings.HasPrefix(named.Schema, "pg_temp_") {
		return nil, err
	}
	return &named, nil
}

func isToast(n *pgcatalog.Named) bool { return strings.HasPrefix(n.Schema, "pg_toast") }

func nameOf(n *pgcatalog.Named) string {
	return pgcatalog.RelName{Schema: n.Schema, Relation: n.Relation}.String()
}

func newEvent(kind rowchange.EventKind, database, name, object string) Event {
	return Event{Event: rowout.Event{Kind: string(kind), Database: database, Table: name}, Object: object}
}

// catalogWrite counts the tuples that a transaction wrote in a system catalog.
type catalogWrite struct {
	*pgcatalog.Named
	pageapi.FileCount
}

// describe resolves a note. After an error, the transaction has what was found until then.
func (r *resolver) describe(ctx context.Context, note *pageapi.NotableTransaction) (Transaction, error) {
	t := newTransaction(note.XID, note.Time, note.Start, note.End)
	t.Partial = note.Partial
	t.first = note.First
	t.marked = slices.ContainsFunc(note.Messages, func(m pageapi.Message) bool { return m.Prefix == pageapi.UndoPrefix })
	before, err := r.at(ctx, note.Start)
	after := before
	if err == nil && note.DDL {
		after, err = r.after(ctx, before, note)
	}
	if err != nil {
		return t, err
	}

	// Sort the written files into catalogs, which are evidence of DDL, and tables, whose rows are counted. A file that
	// the transaction dropped has a name only in the catalogs before it.
	var written []catalogWrite
	for _, f := range note.Files {
		named, err := after.byFile(ctx, f.File)
		if err == nil && named == nil {
			named, err = before.byFile(ctx, f.File)
		}
		switch {
		case err != nil:
			return t, err
		case named == nil, isToast(named), f.Inserted+f.Updated+f.Deleted == 0: // nil: it did not outlive the transaction
		case named.Schema == "pg_catalog" && named.Relation != "pg_largeobject":
			if !slices.Contains(incidentalCatalogs, named.Relation) {
				written = append(written, catalogWrite{named, f})
			}
		case f.File.Rel != named.Oid && transient(note, f.File): // the rows were copied, not changed
		default:
			t.remember(named) // for the shape, which groups partitions by their table
			t.add(rowout.Total{Database: named.Database, Table: nameOf(named), Inserted: f.Inserted, Updated: f.Updated, Deleted: f.Deleted})
		}
	}
	slices.SortStableFunc(t.Tables, func(a, b rowout.Total) int {
		return cmp.Compare(b.Inserted+b.Updated+b.Deleted, a.Inserted+a.Updated+a.Deleted)
	})
	if !note.DDL || (len(written) == 0 && !note.Partial) {
		return t, nil
	}
	columns := note.Partial || slices.ContainsFunc(written, func(w catalogWrite) bool { return w.Relation == "pg_attribute" })
	if err := t.addRelationEvents(ctx, note, before, after, columns); err != nil {
		return t, err
	}
	err = r.addCatalogEvents(ctx, &t, note, written)
	slices.SortStableFunc(t.Events, func(a, b Event) int { return cmp.Compare(rank(a), rank(b)) })
	return t, err
}

// add merges the counts of a table's files, of which it has two if the transaction truncated it.
func (t *Transaction) add(c rowout.Total) {
	for i := range t.Tables {
		if o := &t.Tables[i]; o.Table == c.Table && o.Database == c.Database {
			o.Inserted, o.Updated, o.Deleted = o.Inserted+c.Inserted, o.Updated+c.Updated, o.Deleted+c.Deleted
			return
		}
	}
	t.Tables = append(t.Tables, c)
}

// rank puts losses first, and tables before other objects.
func rank(e Event) (n int) {
	if !removes(e) {
		n += 2
	}
	if !strings.HasSuffix(e.Object, "table") && e.Object != "database" {
		n++
	}
	return n
}

// transient reports whether a file was created for a relation of the transaction. A rewrite builds the new file under a
// transient relation, whose OID is the file's number, and then swaps it in. TRUNCATE takes a number that no relation has.
func transient(note *pageapi.NotableTransaction, file pg.RelFileLocator) bool {
	_, found := slices.BinarySearch(note.Relations, file.Rel)
	return found
}

// addRelationEvents compares the rows of pg_class, and optionally the columns, before and after a transaction.
func (t *Transaction) addRelationEvents(ctx context.Context, note *pageapi.NotableTransaction, before, after *catalogs, columns bool) error {
	type change struct {
		*pgcatalog.Named
		kind rowchange.EventKind
		rows int64
	}
	var changes []change
	kinds := map[string]rowchange.EventKind{} // by the full name
	for _, oid := range note.Relations {
		old, err := before.byOid(ctx, note.Database, oid)
		if err != nil {
			return err
		}
		now, err := after.byOid(ctx, note.Database, oid)
		if err != nil {
			return err
		}
		if named := cmp.Or(now, old); named != nil {
			c := change{named, eventOf(note, old, now), int64(max(cmp.Or(old, now).Rows, 0))}
			changes, kinds[named.String()] = append(changes, c), c.kind
		}
	}
	for _, c := range changes {
		// An index goes without saying if it shares the fate of its table. c.Of is the full name of that table.
		if table, ok := kinds[c.Of]; ok && strings.HasSuffix(c.Kind, "index") && (table != rowchange.Altered || c.kind == rowchange.Altered) {
			continue
		}
		e := newEvent(c.kind, c.Database, nameOf(c.Named), c.Kind)
		e.rows = c.rows
		t.remember(c.Named)
		if columns && c.kind != rowchange.Created && c.kind != rowchange.Dropped && !strings.HasSuffix(c.Kind, "index") {
			old, err := before.Attributes(ctx, note.Database, c.Oid)
			if err != nil {
				return err
			}
			now, err := after.Attributes(ctx, note.Database, c.Oid)
			if err != nil {
				return err
			}
			e.Columns = rowchange.CompareColumns(old, now)
		}
		t.Events = append(t.Events, e)
	}
	return nil
}

// eventOf infers what happened to a relation from its rows of pg_class before and after a transaction. One may be nil.
// A new file means TRUNCATE only for an ordinary table that stayed in its tablespace and was not rebuilt under a
// transient relation.
func eventOf(note *pageapi.NotableTransaction, old, now *pgcatalog.Named) rowchange.EventKind {
	switch {
	case old == nil:
		return rowchange.Created
	case now == nil:
		return rowchange.Dropped
	case old.File != now.File && now.HasStorage && now.Kind != "sequence":
		if now.Kind != "table" || old.File.Spc != now.File.Spc || transient(note, now.File) {
			return rowchange.Rewritten
		}
		return rowchange.Truncated
	case old.Partition && !now.Partition:
		return rowchange.Detached
	case !old.Partition && now.Partition:
		return rowchange.Attached
	}
	return rowchange.Altered
}

var (
	// incidentalCatalogs change without DDL, or only together with others.
	incidentalCatalogs = []string{"pg_statistic", "pg_statistic_ext_data", "pg_depend", "pg_shdepend", "pg_largeobject_metadata", "pg_replication_origin"}
	// relationCatalogs describe relations, so the events of those cover them.
	relationCatalogs = []string{
		"pg_class", "pg_attribute", "pg_type", "pg_attrdef", "pg_constraint", "pg_index", "pg_sequence", "pg_inherits",
		"pg_partitioned_table", "pg_rewrite", "pg_foreign_table",
	}
)

// addCatalogEvents reports the DDL that is not about relations, and sets t.catalogHarm. Apart from created and dropped
// databases, such an event names only the catalog. It must follow addRelationEvents: if that found no event for the
// note's relations, they are taken to be temporary.
func (r *resolver) addCatalogEvents(ctx context.Context, t *Transaction, note *pageapi.NotableTransaction, written []catalogWrite) error {
	written = slices.DeleteFunc(written, func(w catalogWrite) bool { // the temporary functions of an undo
		return t.marked && w.Relation == "pg_proc" && w.Inserted == w.Deleted && w.Updated == 0
	})
	hasRelations := len(t.Events) > 0
	if len(note.Relations) > 0 && !hasRelations {
		var err error
		if written, err = r.withoutTemporary(ctx, note, written); err != nil {
			return err
		}
	}
	// This is the harm that the transaction's shape assumes for events that do not tell what changed.
	t.catalogHarm = harmOf(written, hasRelations)
	for _, w := range written {
		switch {
		case hasRelations && slices.Contains(relationCatalogs, w.Relation):
		case w.Relation == "pg_database" && w.Inserted+w.Deleted > 0:
			if err := r.addDatabaseEvents(ctx, t); err != nil {
				return err
			}
		default:
			t.Events = append(t.Events, newEvent(rowchange.OtherDDL, w.Database, nameOf(w.Named), "catalog"))
		}
	}
	return nil
}

// withoutTemporary takes the writes of a transaction that changed no permanent relation, and removes those that concern
// temporary ones. The catalogs that may also have other objects, such as domains, are counted again from their pages.
func (r *resolver) withoutTemporary(ctx context.Context, note *pageapi.NotableTransaction, written []catalogWrite) (rest []catalogWrite, _ error) {
	source := r.cached()
	before, err := objects.Read(ctx, source, note.Start, note.Database)
	if err != nil {
		return nil, err
	}
	after, err := objects.Read(ctx, source, note.End, note.Database)
	if err != nil {
		return nil, err
	}
	for _, w := range written {
		if slices.Contains([]string{"pg_type", "pg_constraint", "pg_namespace", "pg_trigger", "pg_policy"}, w.Relation) {
			w.Inserted, w.Updated, w.Deleted = before.CountChanges(after, w.Oid)
		} else if slices.Contains(relationCatalogs, w.Relation) {
			continue
		}
		if w.Inserted+w.Updated+w.Deleted > 0 {
			rest = append(rest, w)
		}
	}
	return rest, nil
}

// addDatabaseEvents reports the databases that exist on only one side of the commit.
func (r *resolver) addDatabaseEvents(ctx context.Context, t *Transaction) error {
	old, err := pgcatalog.DatabaseNames(ctx, r.source, t.Before)
	if err != nil {
		return err
	}
	now, err := pgcatalog.DatabaseNames(ctx, r.source, t.Commit)
	if err != nil {
		return err
	}
	onlyIn := func(a, b map[pg.Oid]string, kind rowchange.EventKind) {
		for _, db := range slices.Sorted(maps.Keys(a)) {
			if _, ok := b[db]; !ok {
				t.Events = append(t.Events, newEvent(kind, a[db], "", "database"))
			}
		}
	}
	onlyIn(old, now, rowchange.Dropped)
	onlyIn(now, old, rowchange.Created)
	return nil
}

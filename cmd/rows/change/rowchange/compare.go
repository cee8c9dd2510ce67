package rowchange

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file drives the comparison of two moments. It finds the candidates, which are the blocks that may have changed,
// and goes through the databases and their trees. rows.go compares the rows of each tree. A table whose rows are not in
// the history is reported, and never taken for unchanged.

// Changes calls fn for each row that a transaction changed, one table or partition tree after another. fn may keep the
// values.
func (s *Source) Changes(ctx context.Context, t *Transaction, f Filter, fn func(Change) error) (*Report, error) {
	report, err := s.compare(ctx, t.span(), t, f, fn)
	if err == nil && t.foundOffMain() {
		report.Notes = slices.Insert(report.Notes, 0, t.Note)
	}
	return report, err
}

func (t *Transaction) span() Span {
	return Span{Branch: t.Branch, From: t.Start, To: t.End, Since: t.WritesAfter}
}

func (t *Transaction) commit() mvcc.Commit {
	return mvcc.Commit{XID: t.XID, Start: t.Start, End: t.End, Time: t.Time}
}

// Between is Changes for the rows that differ between two positions. Rows are paired by key. The rows of a partition
// that was attached to or detached from a table of the filter count as inserted or deleted.
func (s *Source) Between(ctx context.Context, span Span, f Filter, fn func(Change) error) (*Report, error) {
	return s.compare(ctx, span, nil, f, fn)
}

// Diff is Between for one table. It determines Span.Since itself.
func (s *Source) Diff(ctx context.Context, branch uint32, from, to pg.LSN, table pgcatalog.RelName, progress func(done, total int64), fn func(Change) error) (*Report, error) {
	start, err := s.moment(ctx, branch, from)
	if err != nil {
		return nil, err
	}
	span := Span{Branch: branch, From: from, To: to}
	if span.Since, err = pageread.Since(ctx, s.Pages, start, pageapi.Position{Branch: branch, LSN: to}); err != nil {
		return nil, err
	}
	report, err := s.Between(ctx, span, Filter{Tables: []pgcatalog.RelName{table}, Progress: progress}, fn)
	if err == nil && slices.ContainsFunc(report.Events, func(e Event) bool { return e.Kind == Rewritten || e.Kind == Truncated }) {
		report.Notes = append(report.Notes, "a rewrite or a truncation replaces all pages, so the whole table or partition was compared")
	}
	return report, err
}

// comparison is one call of Changes or Between.
type comparison struct {
	source        *Source
	before, after *pageread.Moment
	oneCommit     bool                                   // only a commit record lies between the moments
	candidates    map[pg.RelFileLocator][]pg.BlockNumber // nil: all blocks of all files
	transaction   *Transaction                           // of that commit, if it is known
	clones        *clones
	commitCache   *pageread.CommitCache // shared by its scopes
	output

	sawWrittenTuples       bool            // tuples differ, even if no row does
	comparedSharedCatalogs map[pg.Oid]bool // the shared catalogs that were compared already, together with an earlier database
	unobservableTables     []Unreadable    // tables that were not asked for by name, and of which the history shows nothing
}

// spanKind says what lies between the moments of a comparison.
type spanKind int

const (
	anyCommits spanKind = iota
	oneCommitRecord
)

// knowsChangedBlocks is false if all blocks of all files are candidates.
func (c *comparison) knowsChangedBlocks() bool { return c.candidates != nil }

// newComparison opens the moments at both ends of a span.
func (s *Source) newComparison(ctx context.Context, span Span, kind spanKind) (c *comparison, err error) {
	c = &comparison{source: s, oneCommit: kind == oneCommitRecord, comparedSharedCatalogs: map[pg.Oid]bool{}}
	if c.after, err = s.moment(ctx, span.Branch, span.To); err != nil {
		return nil, err
	}
	if span.From == 0 || span.From > c.after.At.LSN || span.Since > span.From {
		return nil, pageapi.Errorf(pageapi.Invalid, "the span from %s to %s is invalid", span.From, c.after.At.LSN)
	}
	c.before, err = s.moment(ctx, c.after.At.Branch, span.From)
	return c, err
}

func (c *comparison) diff() pageread.Diff {
	return pageread.Diff{Before: c.before, After: c.after, OneCommit: c.oneCommit, Candidates: c.candidates}
}

// compare implements Changes and Between. t is nil unless the span is that transaction's commit record. If fn is nil,
// no rows are read, which leaves the events and the tables that are known to be unreadable.
func (s *Source) compare(ctx context.Context, span Span, t *Transaction, f Filter, fn func(Change) error) (_ *Report, err error) {
	kind := anyCommits
	if t != nil {
		kind = oneCommitRecord
	}
	c, err := s.newComparison(ctx, span, kind)
	if err != nil {
		return nil, err
	}
	c.fn = fn
	c.clones = s.newClones(c.before, c.after)
	defer func() { err = session.JoinClose(err, c.clones.Close()) }()
	c.Filter, c.transaction = f, t
	if len(f.Tables) > 0 {
		err = c.namedTables(ctx, span.Since, f.Tables)
	} else {
		err = c.allTables(ctx, span.Since)
	}
	if err != nil {
		return nil, err
	}
	return &c.report, nil
}

// findCandidates lists the blocks of the given files, or of all, that may have tuples of the compared transactions.
func (c *comparison) findCandidates(ctx context.Context, since pg.LSN, files []pg.RelFileLocator) (err error) {
	c.candidates, err = pageread.ChangedBlocks(ctx, c.source.Pages, c.after.At, since, files)
	if !c.knowsChangedBlocks() && err == nil {
		c.report.Notes = append(c.report.Notes, "a transaction began before the retained history, so whole tables were read")
	}
	return err
}

func openDatabase(ctx context.Context, before, after *pageread.Moment, db pg.Oid) (d *database, err error) {
	d = &database{oid: db}
	if d.old, err = before.Catalog(ctx, db); err != nil {
		return nil, err
	}
	d.new, err = after.Catalog(ctx, db)
	return d, err
}

// namedTables compares the tables that have one of the names at either moment, with their descendants.
func (c *comparison) namedTables(ctx context.Context, since pg.LSN, names []pgcatalog.RelName) error {
	databases := map[pg.Oid]*database{}
	for _, name := range names {
		name, err := c.source.encodeName(ctx, name, c.before, c.after)
		if err != nil {
			return err
		}
		ids, err := lookup(ctx, name, c.before, c.after)
		if err != nil {
			return err
		}
		for _, id := range ids {
			if databases[id.db] == nil {
				d, err := openDatabase(ctx, c.before, c.after, id.db)
				if err != nil {
					return err
				}
				d.namedOIDs, databases[id.db] = map[pg.Oid]bool{}, d
			}
			if r := databases[id.db].pair(id.oid).latest(); !pageread.IsTable(r) {
				return notATable(r)
			}
			databases[id.db].namedOIDs[id.oid] = true
		}
		// A diff of one name compares what that name shows at each moment, even if it has passed to another table.
		if len(names) == 1 && !c.oneCommit {
			for db, d := range databases {
				// ids has the name's table at the earlier and then at the later moment, or just one if only one moment
				// has the name.
				at := func(id tableID) map[pg.Oid]bool { return map[pg.Oid]bool{id.oid: id.db == db} }
				d.nameHolders = &[2]map[pg.Oid]bool{at(ids[0]), at(ids[len(ids)-1])}
			}
		}
	}
	if len(names) == 1 && len(databases) > 1 {
		c.report.Notes = append(c.report.Notes, "the table is in another database than at the start, so all its rows count as deleted and inserted")
	}
	var files []pg.RelFileLocator
	for _, d := range databases {
		files = append(files, d.files()...)
	}
	if err := c.findCandidates(ctx, since, files); err != nil {
		return err
	}
	for _, db := range slices.Sorted(maps.Keys(databases)) {
		if err := c.compareDatabase(ctx, databases[db]); err != nil {
			return err
		}
		if err := c.noteAlteredTypes(ctx, databases[db]); err != nil {
			return err
		}
	}
	return nil
}

// writtenFiles returns the files that the transaction may have changed rows in, or nil if the nodes have no complete note
// of it. That spares the search of indexes, and of the tables that only concurrent transactions wrote.
func (c *comparison) writtenFiles(ctx context.Context) (files []pg.RelFileLocator, err error) {
	if !c.oneCommit {
		return nil, nil
	}
	files = slices.Clone(c.transaction.files)
	if !c.transaction.KnownWithoutDDL { // its note has not been read, or is incomplete or shows DDL
		const minRows = 0
		notes, err := c.source.Pages.Notable(ctx, c.after.At, c.before.At.LSN, minRows)
		if err != nil || len(notes.Transactions) != 1 { // without a note the search only takes longer
			return nil, ctx.Err()
		}
		if note := notes.Transactions[0]; !note.Partial && !note.DDL && note.End == c.after.At.LSN {
			for _, f := range note.Files {
				files = append(files, f.File)
			}
		}
	}
	// A transaction writes in one database. The files of shared catalogs have the database 0.
	var db pg.Oid
	for _, file := range files {
		db = max(db, file.DB)
	}
	if db == 0 {
		return nil, nil
	}
	catalog, err := c.after.Catalog(ctx, db)
	for _, r := range catalog.Relations { // notes count only the records of heap
		if pageread.IsTable(r) && hasFile(r) && r.Method != pageread.HeapMethod && !slices.Contains(files, r.File) {
			files = append(files, r.File)
		}
	}
	return files, err
}

// allTables compares the tables of all databases, beginning with those that have changed blocks.
//
// Writes to unlogged tables leave no trace. If the comparison finds nothing else, such tables probably explain the
// commit, and are reported as unreadable. Otherwise they only get a note.
func (c *comparison) allTables(ctx context.Context, since pg.LSN) error {
	files, err := c.writtenFiles(ctx)
	if err != nil {
		return err
	}
	if err := c.findCandidates(ctx, since, files); err != nil {
		return err
	}
	written := map[pg.Oid]bool{}
	for file := range c.candidates {
		written[file.DB] = true
	}
	names, err := c.after.Names(ctx)
	if err != nil {
		return err
	}
	databases := slices.Sorted(maps.Keys(names.Databases()))
	empty := func() bool { return !c.sawWrittenTuples && len(c.report.Events)+len(c.report.Unreadable) == 0 }
	// The other databases matter for the shared catalogs, and for unlogged tables if nothing else explains the commit.
	othersMatter := func() bool { return !c.knowsChangedBlocks() || len(c.comparedSharedCatalogs) == 0 || empty() }
	for _, withChangedBlocks := range []bool{true, false} {
		for _, db := range databases {
			if written[db] != withChangedBlocks || (!withChangedBlocks && !othersMatter()) {
				continue
			}
			d, err := openDatabase(ctx, c.before, c.after, db)
			if err != nil {
				return err
			}
			if d.old.Database == "" { // it was created, which pg_database shows
				continue
			}
			if err := c.compareDatabase(ctx, d); err != nil {
				return err
			}
		}
	}
	if empty() {
		c.report.Unreadable = c.unobservableTables
	} else if len(c.unobservableTables) > 0 {
		c.report.Notes = append(c.report.Notes, unknownNote(c.unobservableTables))
	}
	return nil
}

// UnknownNote is the beginning of the note that names tables of which the history shows nothing.
const UnknownNote = "the history cannot show whether these tables were changed too"

func unknownNote(tables []Unreadable) string {
	const listed = 5
	var names []string
	for _, t := range tables[:min(len(tables), listed)] {
		names = append(names, t.Table)
	}
	if len(tables) > listed {
		names = append(names, fmt.Sprintf("and %d more", len(tables)-listed))
	}
	return UnknownNote + ", because they are unlogged or not heap tables: " + strings.Join(names, ", ")
}

// compareDatabase reports the events of a database and its unreadable tables, and emits the changed rows of the others.
// DDL on other objects is reported only if the user named no tables.
func (c *comparison) compareDatabase(ctx context.Context, d *database) error {
	events, err := c.tableEvents(ctx, d)
	if err != nil {
		return err
	}
	c.report.Events = append(c.report.Events, events...)
	if c.report.Unreadable, err = d.appendCompressedHypertables(ctx, c.report.Unreadable, c.before, c.after); err != nil {
		return err
	}
	if !d.hasNamedTables() {
		if err := c.otherDDL(ctx, d, events); err != nil {
			return err
		}
	}
	// Group the leaves by their roots. A comparison by name has one group, so that the rows of a table can be paired
	// with those of the table that took its name.
	trees := map[pg.Oid][]relationPair{}
	for _, p := range d.tables() {
		var root pg.Oid
		if !d.comparesByName() {
			root = d.root(p).Oid
		} else if p = d.sidesUnderName(p); p.latest() == nil { // at neither moment
			continue
		}
		if reason := cmp.Or(pageread.WhyUnreadable(p.new), pageread.WhyUnreadable(p.old)); reason != "" {
			if err := c.skip(ctx, d, p, reason); err != nil {
				return err
			}
		} else if p.latest().Kind != pageread.PartitionedTable && c.fn != nil {
			if p.sameFile() {
				c.expectPages(len(c.candidates[p.new.File]))
			}
			trees[root] = append(trees[root], p)
		}
	}
	printer := &printer{clones: c.clones, database: d, tables: map[pg.Oid]*Table{}}
	defer printer.close(ctx)
	for _, root := range slices.Sorted(maps.Keys(trees)) {
		if err := c.compareTree(ctx, printer, trees[root]); err != nil {
			return err
		}
	}
	return nil
}

// skip records a table whose rows cannot be read.
//
// The table is reported as unreadable if the user named it, or if there are signs that it was written. Otherwise it
// goes to c.unobservableTables, unless it is a foreign table.
func (c *comparison) skip(ctx context.Context, d *database, p relationPair, reason string) error {
	r := p.latest()
	if d.hasNamedTables() {
		c.reportUnreadable(d, r, reason)
		return nil
	}
	if r.Kind == pageread.ForeignTable {
		return nil
	}
	written, err := c.mayBeWritten(ctx, d, p)
	if written {
		c.reportUnreadable(d, r, reason)
	} else {
		c.unobservableTables = append(c.unobservableTables, d.unreadable(r, reason))
	}
	return err
}

// mayBeWritten reports whether the history has signs of a change to a table that cannot be read. Its changed blocks may be
// those of other transactions, but only an access method with the handler of heap has tuple headers that tell.
func (c *comparison) mayBeWritten(ctx context.Context, d *database, p relationPair) (written bool, err error) {
	const heapHandler, handlerOffset = 3, 68 // heap_tableam_handler; pg_am.amhandler
	if !p.sameFile() {
		return true, nil
	}
	listed := len(c.candidates[p.new.File]) > 0
	if p.new.Persistence == pageread.Unlogged || (!listed && c.knowsChangedBlocks()) {
		return false, nil
	}
	likeHeap := false
	err = c.after.EachVisible(ctx, d.new.Relations[pgAm].File, func(_ heap.TID, t heap.Tuple) error {
		likeHeap = likeHeap || (pageread.OidAt(t, firstColumn) == p.new.Method && pageread.OidAt(t, handlerOffset) == heapHandler)
		return nil
	})
	if err != nil || !likeHeap {
		return true, err
	}
	differs := func(heap.TID, heap.Tuple) error {
		written = true
		return nil
	}
	err = c.diff().Each(ctx, p.new.File, differs, differs)
	return written, err
}

func (c *comparison) reportUnreadable(d *database, r *pgcatalog.Relation, reason string) {
	c.report.Unreadable = append(c.report.Unreadable, d.unreadable(r, reason))
}

// reportFailure reports a table as unreadable because of an error.
func (c *comparison) reportFailure(d *database, r *pgcatalog.Relation, err error) {
	u := d.unreadable(r, err.Error())
	u.Err = err
	c.report.Unreadable = append(c.report.Unreadable, u)
}

// emit completes a change with its transaction, and with its step if the filter asks for lives, and passes it on.
func (c *comparison) emit(change Change) error {
	if c.transaction != nil {
		change.XID = c.transaction.XID
	}
	if c.Lives {
		c.setStep(&change)
	}
	return c.output.emit(change)
}

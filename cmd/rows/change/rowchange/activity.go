package rowchange

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Transactions lists the transactions that committed in (from, to] and changed a table, its partitions or its
// inheritance children. It follows the table through renames, and includes other tables that had its name. Most counts need
// no clone.
func (s *Source) Transactions(ctx context.Context, branch uint32, from, to pg.LSN, table pgcatalog.RelName) (*TableHistory, error) {
	c, err := s.newComparison(ctx, Span{Branch: branch, From: from, To: to}, false)
	if err != nil {
		return nil, err
	}
	t := c.tally()
	if table, err = s.spell(ctx, table, c.before, c.after); err != nil {
		return nil, err
	}
	if err := t.findTable(ctx, table); err != nil {
		return nil, err
	}
	if t.since, err = pageread.Since(ctx, s.Pages, t.before, t.after.At); err != nil {
		return nil, err
	}
	if err := t.run(ctx); err != nil {
		return nil, err
	}
	for _, end := range slices.Sorted(maps.Keys(t.byEnd)) {
		a := &t.byEnd[end].Activity
		undecided := map[pg.Oid]bool{}
		for _, oid := range slices.Sorted(maps.Keys(t.byEnd[end].ledgers)) {
			if n, ok := t.byEnd[end].ledgers[oid].count(t.tables[oid]); !ok {
				undecided[oid] = true
			} else if n.Inserted+n.Updated+n.Deleted > 0 {
				a.Tables = append(a.Tables, n)
			}
		}
		if len(undecided) > 0 {
			if err := t.countOnClones(ctx, a, undecided); err != nil {
				return nil, err
			}
		}
		if len(a.Tables)+len(a.Events) > 0 {
			t.history.Transactions = append(t.history.Transactions, *a)
		}
	}
	return &t.history, nil
}

// countOnClones adds the counts of some tables to an Activity by comparing their rows as Changes does.
func (t *tally) countOnClones(ctx context.Context, a *Activity, tables map[pg.Oid]bool) (err error) {
	c, err := t.source.newComparison(ctx, Span{Branch: t.after.At.Branch, From: a.Start, To: a.End}, true)
	if err != nil {
		return err
	}
	c.fn, c.clones = func(Change) error { return nil }, &clones{source: t.source, at: [2]pageapi.Position{c.before.At, c.after.At}}
	defer func() { err = errors.Join(err, c.clones.close()) }()
	d, err := openDatabase(ctx, c.before, c.after, t.db)
	if err != nil {
		return err
	}
	d.named = tables
	first, err := pageread.FirstWrite(ctx, t.source.Pages, c.after.At.Branch, a.XID, a.Start)
	if err != nil {
		return err
	}
	if err := c.findCandidates(ctx, first, d.files()); err != nil {
		return err
	}
	if err := c.compareDatabase(ctx, d); err != nil {
		return fmt.Errorf("could not count the rows of transaction %d: %w", a.XID, err)
	}
	a.Tables = append(a.Tables, c.report.Tables...)
	t.history.Unreadable = append(t.history.Unreadable, c.report.Unreadable...)
	return nil
}

// entry is an Activity whose rows are not counted yet.
type entry struct {
	Activity
	ledgers map[pg.Oid]*ledger // by table
}

// layoutsFrom are the layouts of the tables from an LSN on.
type layoutsFrom struct {
	lsn pg.LSN
	of  map[pg.Oid]layout
}

// tally attributes the tuples of one database to the commits in a window.
type tally struct {
	source        *Source
	lineage       *pageread.CommitCache
	before, after *pageread.Moment          // the ends of the window
	spans         map[mvcc.Range]*mvcc.Span // the parts of the window that were read

	db    pg.Oid
	names []pgcatalog.RelName // with their schemas
	named map[pg.Oid]bool     // the tables that had them
	since pg.LSN              // as in Span

	tables  map[pg.Oid]*Table
	layouts []layoutsFrom // ascending
	byEnd   map[pg.LSN]*entry
	history TableHistory
}

// tally returns a tally whose window is the compared span.
func (c *comparison) tally() *tally {
	if c.commitCache == nil {
		c.commitCache = pageread.NewCommitCache(c.before, c.after)
	}
	return &tally{
		source: c.source, before: c.before, after: c.after, lineage: c.commitCache, spans: map[mvcc.Range]*mvcc.Span{},
		named: map[pg.Oid]bool{}, byEnd: map[pg.LSN]*entry{}, tables: map[pg.Oid]*Table{},
	}
}

func (t *tally) findTable(ctx context.Context, name pgcatalog.RelName) error {
	m := t.after
	ids, err := lookup(ctx, name, m)
	if errors.Is(err, pgcatalog.ErrNoRelation) {
		m = t.before
		ids, err = lookup(ctx, name, m)
	}
	if errors.Is(err, pgcatalog.ErrNoRelation) { // it may have come and gone
		lives, failure := pgcatalog.Find(ctx, datadir.CatalogHistory(t.source.Pages.Past(m.At.Branch)), t.after.At.LSN, name)
		if failure != nil || len(lives) == 0 || lives[0].Last < t.before.At.LSN {
			return cmp.Or(failure, err)
		}
		if m, err = t.source.moment(ctx, m.At.Branch, lives[0].Last); err != nil {
			return err
		}
		ids, err = lookup(ctx, name, m)
	}
	if err != nil {
		return err
	}
	c, err := m.Catalog(ctx, ids[0].db)
	if err != nil {
		return err
	}
	r := c.Relations[ids[0].oid]
	if !isTable(r) {
		return notATable(r)
	}
	t.db, t.names, t.named[r.Oid] = ids[0].db, []pgcatalog.RelName{{Schema: r.Schema, Relation: r.Name}}, true
	return t.clampToDatabase(ctx, m.At.LSN)
}

// clampToDatabase narrows the window to the life of the table's database, which exists at an LSN.
func (t *tally) clampToDatabase(ctx context.Context, alive pg.LSN) error {
	branch, from := t.after.At.Branch, t.before.At.LSN
	exists := func(lsn pg.LSN) (bool, error) {
		m, err := t.source.moment(ctx, branch, lsn)
		if err != nil {
			return false, err
		}
		names, err := m.Names(ctx)
		return err == nil && names.Databases()[t.db] != "", err
	}
	if ok, err := exists(from); err != nil {
		return err
	} else if !ok {
		_, created, err := pageread.SearchBack(alive, pageread.Exactly, exists)
		if err != nil {
			return err
		}
		t.history.Notes = append(t.history.Notes, fmt.Sprintf("the table's database was created at %s; "+
			"for an earlier database of the same name, end the span before that", created))
		if t.before, err = t.source.moment(ctx, branch, created); err != nil {
			return err
		}
	}
	if ok, err := exists(t.after.At.LSN); err != nil || ok {
		return err
	}
	last, _, err := pageread.SearchBack(t.after.At.LSN, pageread.Exactly, func(lsn pg.LSN) (bool, error) {
		ok, err := exists(max(lsn, alive))
		return !ok, err
	})
	if err != nil {
		return err
	}
	t.history.Notes = append(t.history.Notes, fmt.Sprintf("the table's database was dropped at %s", last))
	t.after, err = t.source.moment(ctx, branch, last)
	return err
}

// refuseMovedDatabase fails if the table's database changed its tablespace in the window. That gives all relations other
// files, and leaves no trace in the database's own catalogs.
func (t *tally) refuseMovedDatabase(ctx context.Context) error {
	d, err := openDatabase(ctx, t.before, t.after, t.db)
	if err != nil {
		return err
	}
	moved := pageapi.Errorf(pageapi.Invalid, "the table's database was moved to another tablespace in this span; "+
		"use --to for the time before the move began, and --from for the time after it ended")
	if p := d.pair(pgClass); p.both() && p.old.File.Spc != p.new.File.Spc {
		return moved
	}
	positions := []pg.LSN{t.before.At.LSN} // it may have moved back
	err = t.catalogVersions(ctx, d.pair(pgDatabase), func(v *mvcc.Version) {
		if v.Born.End != 0 && oidAt(v.Tuple.Tuple, 0) == t.db {
			positions = append(positions, v.Born.End)
		}
	})
	if err != nil || len(positions) == 1 {
		return err
	}
	tablespaces := map[pg.Oid]bool{}
	for _, lsn := range positions {
		s := tabledef.Open(ctx, datadir.CatalogSource(t.lineage), lsn, 0)
		if oid := s.Tablespace(ctx, t.db); s.Err != nil {
			return s.Err
		} else if oid != 0 {
			tablespaces[oid] = true
		}
	}
	if len(tablespaces) > 1 {
		return moved
	}
	return nil
}

// stretch is the part of the window in which a file held rows of the table.
type stretch struct {
	relation *pgcatalog.Relation
	from     pg.LSN
	fresh    bool // the commit that ends at from made the file, so nothing written before counts
}

// run goes through the commits that changed the table's definition, and counts in each file while it is the table's.
func (t *tally) run(ctx context.Context) error {
	commits, err := t.definitionCommits(ctx)
	if err != nil {
		return err
	}
	d, err := t.open(ctx, t.before, t.before)
	if err != nil {
		return err
	}
	if err := t.readLayouts(ctx, t.before); err != nil {
		return err
	}
	open := map[pg.Oid]stretch{}
	for _, p := range d.tables() {
		open[p.new.Oid] = stretch{relation: p.new, from: t.before.At.LSN}
	}
	for _, commit := range commits {
		c, err := t.source.newComparison(ctx, Span{Branch: t.after.At.Branch, From: commit.Start, To: commit.End}, true)
		if err != nil {
			return err
		}
		if d, err = t.open(ctx, c.before, c.after); err != nil {
			return err
		}
		if err := t.readLayouts(ctx, c.after); err != nil {
			return err
		}
		if err := t.definitionChanged(ctx, c, d, commit, open); err != nil {
			return err
		}
	}
	for _, oid := range slices.Sorted(maps.Keys(open)) {
		if err := t.count(ctx, d, open[oid], t.after.At.LSN); err != nil {
			return err
		}
	}
	return nil
}

func (t *tally) readLayouts(ctx context.Context, m *pageread.Moment) error {
	of, err := layoutsAt(ctx, m, t.db, t.tables)
	t.layouts = append(t.layouts, layoutsFrom{m.At.LSN, of})
	return err
}

// layout returns a table's layout at an LSN, or the last one that it had.
func (t *tally) layout(table pg.Oid, at pg.LSN) layout {
	for _, l := range slices.Backward(t.layouts) {
		if found, ok := l.of[table]; ok && l.lsn <= at {
			return found
		}
	}
	return layout{}
}

// addNamed notes the tables that have one of the names in a catalog.
func (t *tally) addNamed(c pageread.Catalog) {
	for _, r := range c.Relations {
		if isTable(r) && slices.Contains(t.names, pgcatalog.RelName{Schema: r.Schema, Relation: r.Name}) {
			t.named[r.Oid] = true
		}
	}
}

// open reads the catalogs of two moments, and notes the tables that have the name there.
func (t *tally) open(ctx context.Context, before, after *pageread.Moment) (*database, error) {
	d, err := openDatabase(ctx, before, after, t.db)
	if err != nil {
		return nil, err
	}
	t.addNamed(d.old)
	t.addNamed(d.new)
	d.named = t.named
	for _, p := range d.tables() {
		table := d.table(p.latest())
		if root := d.root(p); root != p.latest() {
			table.Root = d.table(root)
		}
		t.tables[table.OID] = table
	}
	t.history.Unreadable, err = d.appendExternal(ctx, t.history.Unreadable, before, after)
	return d, err
}

// definitionChanged records the events of a commit, and ends and begins stretches.
func (t *tally) definitionChanged(ctx context.Context, c *comparison, d *database, commit mvcc.Commit, open map[pg.Oid]stretch) (err error) {
	first, err := pageread.FirstWrite(ctx, t.source.Pages, t.after.At.Branch, commit.XID, commit.Start)
	if err != nil {
		return err
	}
	if err := c.findCandidates(ctx, first, []pg.RelFileLocator{d.pair(pgAttribute).latest().File}); err != nil {
		return err
	}
	if t.entry(commit).Events, err = c.tableEvents(ctx, d); err != nil {
		return err
	}
	for _, p := range d.tables() {
		oid := p.latest().Oid
		s, was := open[oid]
		is := d.new.Under(oid, t.named)
		if p.sameFile() && !was { // it joins, or only passes through
			s, was = stretch{relation: p.new, from: commit.Start}, true
		}
		if p.sameFile() && is {
			open[oid] = s
			continue
		}
		delete(open, oid)
		if p.sameFile() {
			err = t.count(ctx, d, s, commit.End)
		} else if was {
			err = t.count(ctx, d, s, commit.Start)
		}
		if err != nil {
			return err
		}
		if is {
			open[oid] = stretch{relation: p.new, from: commit.End, fresh: true}
		}
		if !p.sameFile() {
			if reason := cmp.Or(pageread.WhyUnreadable(p.old), pageread.WhyUnreadable(p.new)); reason != "" {
				t.unreadable(d, p.latest(), reason)
				continue
			}
			l := t.ledger(commit, oid)
			err := errors.Join(t.eachRow(ctx, c.before, p.old, l.files[earlier].add), t.eachRow(ctx, c.after, p.new, l.files[later].add))
			if err := t.damaged(d, p.latest(), err); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *tally) eachRow(ctx context.Context, m *pageread.Moment, r *pgcatalog.Relation, fn func(digest)) error {
	if r == nil || r.Kind == 'p' {
		return nil
	}
	l := t.layout(r.Oid, m.At.LSN)
	return m.EachVisible(ctx, r.File, func(_ heap.TID, tuple heap.Tuple) error {
		fn(l.digest(tuple))
		return nil
	})
}

func (t *tally) unreadable(d *database, r *pgcatalog.Relation, reason string) {
	t.history.Unreadable = appendNew(t.history.Unreadable, d.unreadable(r, reason))
}

// damaged records an error about a damaged page, and returns any other.
func (t *tally) damaged(d *database, r *pgcatalog.Relation, err error) error {
	if !isDamage(err) {
		return err
	}
	for _, e := range t.byEnd { // some of the tuples would give wrong counts
		delete(e.ledgers, r.Oid)
	}
	t.unreadable(d, r, err.Error())
	return nil
}

func (t *tally) entry(c mvcc.Commit) *entry {
	if t.byEnd[c.End] == nil {
		t.byEnd[c.End] = &entry{Activity{XID: c.XID, Start: c.Start, End: c.End, Time: c.Time}, map[pg.Oid]*ledger{}}
	}
	return t.byEnd[c.End]
}

func (t *tally) ledger(c mvcc.Commit, table pg.Oid) *ledger {
	ledgers := t.entry(c).ledgers
	if ledgers[table] == nil {
		ledgers[table] = &ledger{}
	}
	return ledgers[table]
}

// blocks lists those of a file that the commits in a range may have written. since is as in Span.
func (t *tally) blocks(ctx context.Context, file pg.RelFileLocator, since pg.LSN, r mvcc.Range) ([]pg.BlockNumber, error) {
	at := pageapi.Position{Branch: t.after.At.Branch, LSN: r.Until}
	changed, err := pageread.ChangedBlocks(ctx, t.source.Pages, at, cmp.Or(since, r.After), []pg.RelFileLocator{file})
	if changed == nil && err == nil {
		err = pageapi.Errorf(pageapi.OutOfWindow, "the history before %s was removed while it was being read; try a later start", r.After)
	}
	blocks := changed[file]
	if err != nil || since != 0 {
		return blocks, err
	}
	size, err := t.lineage.Blocks(ctx, pg.RelFork{RelFileLocator: file}, r.After)
	return append(pageread.BlockRange(0, size), blocks[len(pageread.Below(blocks, size)):]...), err
}

// resolve is mvcc.Span.Resolve for a part of the window.
func (t *tally) resolve(ctx context.Context, r mvcc.Range, versions []*mvcc.Version) (_ []*mvcc.Version, err error) {
	if t.spans[r] == nil {
		const maxSpans = 16 // each caches pages of pg_xact
		if len(t.spans) >= maxSpans {
			clear(t.spans)
		}
		if t.spans[r], err = mvcc.OpenSpan(ctx, t.lineage, r); err != nil {
			return nil, err
		}
	}
	return t.spans[r].Resolve(ctx, versions)
}

// versions calls fn for the tuples of a file that the commits in (from, to] inserted or deleted. since is as in Span.
func (t *tally) versions(ctx context.Context, file pg.RelFileLocator, since, from, to pg.LSN, fn func(*mvcc.Version)) error {
	if from >= to {
		return nil
	}
	r := mvcc.Range{After: from, Until: to}
	return t.versionsOf(ctx, file, since, r, r, fn)
}

// versionsOf is versions for the commits of a range, but reads the file only in the part r of it.
func (t *tally) versionsOf(ctx context.Context, file pg.RelFileLocator, since pg.LSN, commits, r mvcc.Range, fn func(*mvcc.Version)) error {
	blocks, err := t.blocks(ctx, file, since, r)
	if err != nil {
		return err
	}
	whole := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{r} }
	return mvcc.ScanVersions(ctx, t.lineage, file, blocks, whole, nil, func(versions []*mvcc.Version, _ int) error {
		versions, err := t.resolve(ctx, commits, versions)
		for _, v := range versions {
			if v.Died.End != 0 || v.Born.End != 0 && v.Seen == r.Until { // a tuple that vanished undeleted was never visible
				fn(v)
			}
		}
		return err
	})
}

// count enters the tuples of a stretch in the ledgers of their transactions.
func (t *tally) count(ctx context.Context, d *database, s stretch, to pg.LSN) error {
	r, since := s.relation, t.since
	if reason := pageread.WhyUnreadable(r); reason != "" {
		t.unreadable(d, r, reason)
		return nil
	}
	if r.Kind == 'p' {
		return nil
	}
	if s.fresh {
		since = s.from
	}
	return t.damaged(d, r, t.versions(ctx, r.File, since, s.from, to, func(v *mvcc.Version) {
		if v.Born.End == v.Died.End {
			t.ledger(v.Born, r.Oid).pass(v)
			return
		}
		if v.Born.End != 0 {
			t.ledger(v.Born, r.Oid).add(t.layout(r.Oid, v.Born.End), v.Tuple.Tuple)
		}
		if v.Died.End != 0 {
			t.ledger(v.Died, r.Oid).remove(t.layout(r.Oid, v.Died.End), v.Tuple.Tuple, pageread.HasSuccessor(v.TID, v.Tuple.Tuple))
		}
	}))
}

// definitionCommits returns, in order, the commits that changed catalog rows of the table, of its partitions, or of any
// relation of the same name.
func (t *tally) definitionCommits(ctx context.Context) ([]mvcc.Commit, error) {
	h, err := t.schemaHistory(ctx)
	if err != nil {
		return nil, err
	}
	d, err := t.open(ctx, t.before, t.after)
	if err != nil {
		return nil, err
	}
	related := maps.Clone(t.named)
	for _, p := range d.tables() {
		related[p.latest().Oid] = true
	}
	for _, oid := range h.byName[t.names[0].Relation] {
		related[oid] = true
	}
	commits := map[pg.LSN]mvcc.Commit{}
	for queue := slices.Collect(maps.Keys(related)); len(queue) > 0; queue = queue[1:] {
		maps.Copy(commits, h.commits[queue[0]])
		for _, child := range h.children[queue[0]] {
			if !related[child] {
				related[child], queue = true, append(queue, child)
			}
		}
	}
	return slices.SortedFunc(maps.Values(commits), func(a, b mvcc.Commit) int { return cmp.Compare(a.End, b.End) }), nil
}

// catalogVersions is versions for a system catalog, through all the files that it had.
func (t *tally) catalogVersions(ctx context.Context, p relationPair, fn func(*mvcc.Version)) error {
	r, to := p.new, t.after.At.LSN
	for r.File != p.old.File {
		before, after, err := t.source.fileAssigned(ctx, t.after.At.Branch, r, t.before.At.LSN, to)
		if err != nil {
			return err
		}
		if err := t.versions(ctx, r.File, 0, after.At.LSN, to, fn); err != nil {
			return err
		}
		c, err := before.Catalog(ctx, t.db)
		if err != nil {
			return err
		}
		r, to = c.Relations[r.Oid], before.At.LSN
	}
	return t.versions(ctx, r.File, t.since, t.before.At.LSN, to, fn)
}

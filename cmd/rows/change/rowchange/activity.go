package rowchange

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file counts what each transaction of a span did to one table, for "everpage changes TABLE". The covered tables
// are those that had the name, with their descendants. It walks their definitions, and enters every tuple that was
// written or removed in a ledger (ledger.go), of which there is one for each transaction and table. Ledgers compare
// stored values, so a clone is needed only where those cannot tell whether a row changed.

// Transactions lists the transactions that committed in (from, to] and changed a table, its partitions or its
// inheritance children. It follows the table through renames, and includes other tables that had its name. Most counts need
// no clone.
func (s *Source) Transactions(ctx context.Context, branch uint32, from, to pg.LSN, table pgcatalog.RelName) (*TableHistory, error) {
	t, err := s.fillLedgers(ctx, branch, from, to, table)
	if err != nil {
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
	t.history.Notes = t.notes
	return &t.history, nil
}

// Writers is Transactions without counts, and needs no clone if the name is in the database's encoding. It includes the
// transactions of which only a clone could tell that they changed nothing. It returns none if part of the table is
// unreadable.
func (s *Source) Writers(ctx context.Context, branch uint32, from, to pg.LSN, table pgcatalog.RelName) (xids []pg.TransactionID, _ error) {
	t, err := s.fillLedgers(ctx, branch, from, to, table)
	if err != nil || len(t.history.Unreadable) > 0 {
		return nil, err
	}
	for _, end := range slices.Sorted(maps.Keys(t.byEnd)) {
		e := t.byEnd[end]
		wrote := len(e.Events) > 0
		for oid, l := range e.ledgers {
			n, decided := l.count(t.tables[oid])
			wrote = wrote || !decided || n.Inserted+n.Updated+n.Deleted > 0
		}
		if wrote {
			xids = append(xids, e.XID)
		}
	}
	return xids, nil
}

// fillLedgers returns the tally of a table in (from, to].
func (s *Source) fillLedgers(ctx context.Context, branch uint32, from, to pg.LSN, table pgcatalog.RelName) (*tally, error) {
	c, err := s.newComparison(ctx, Span{Branch: branch, From: from, To: to}, anyCommits)
	if err != nil {
		return nil, err
	}
	t := &tally{scope: c.scope(), byEnd: map[pg.LSN]*entry{}, tables: map[pg.Oid]*Table{}}
	if table, err = s.encodeName(ctx, table, c.before, c.after); err != nil {
		return nil, err
	}
	if err := t.findTable(ctx, table); err != nil {
		return nil, err
	}
	if t.Since, err = pageread.Since(ctx, s.Pages, t.Before, t.After.At); err != nil {
		return nil, err
	}
	if err := t.run(ctx); err != nil {
		return nil, err
	}
	return t, nil
}

// countOnClones adds the counts of some tables to an Activity by comparing their rows as Changes does.
func (t *tally) countOnClones(ctx context.Context, a *Activity, tables map[pg.Oid]bool) (err error) {
	c, err := t.source.newComparison(ctx, Span{Branch: t.After.At.Branch, From: a.Start, To: a.End}, oneCommitRecord)
	if err != nil {
		return err
	}
	c.fn = func(Change) error { return nil }
	c.clones = t.source.newClones(c.before, c.after)
	defer func() { err = session.JoinClose(err, c.clones.Close()) }()
	d, err := openDatabase(ctx, c.before, c.after, t.Database)
	if err != nil {
		return err
	}
	d.namedOIDs = tables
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

// tally is one call of Transactions or Writers.
type tally struct {
	*scope
	tables  map[pg.Oid]*Table // under their latest names
	byEnd   map[pg.LSN]*entry // by the end of the commit record
	history TableHistory
}

// run fills the ledgers of all covered tables, and records the events of the commits that redefined them.
func (t *tally) run(ctx context.Context) error {
	if err := t.readSchema(ctx); err != nil {
		return err
	}
	if _, err := t.open(ctx, t.Before, t.After); err != nil {
		return err
	}
	ddl := map[pg.LSN]mvcc.Commit{}
	for _, oid := range t.schema.WithDescendants(slices.Collect(maps.Keys(t.namedOIDs))...) {
		list, err := t.schema.Table(ctx, oid)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(list, t.underNamedTable) {
			continue
		}
		if err := t.damaged(list.Last().Relation, t.countTable(ctx, list)); err != nil {
			return err
		}
		for _, commit := range t.schema.Commits(oid) {
			ddl[commit.End] = commit
		}
	}
	for _, end := range slices.Sorted(maps.Keys(ddl)) {
		if err := t.addEvents(ctx, ddl[end]); err != nil {
			return err
		}
	}
	return nil
}

// addEvents records what a commit did to the definitions of the covered tables.
func (t *tally) addEvents(ctx context.Context, commit mvcc.Commit) error {
	c, err := t.source.newComparison(ctx, Span{Branch: t.After.At.Branch, From: commit.Start, To: commit.End}, oneCommitRecord)
	if err != nil {
		return err
	}
	d, err := t.open(ctx, c.before, c.after)
	if err != nil {
		return err
	}
	first, err := pageread.FirstWrite(ctx, t.source.Pages, t.After.At.Branch, commit.XID, commit.Start)
	if err != nil {
		return err
	}
	if err := c.findCandidates(ctx, first, []pg.RelFileLocator{d.pair(pgAttribute).latest().File}); err != nil {
		return err
	}
	t.entry(commit).Events, err = c.tableEvents(ctx, d)
	return err
}

// countTable counts within each file of a table, and at each commit that created, replaced or dropped one.
func (t *tally) countTable(ctx context.Context, list timeline.Definitions) error {
	var previous *timeline.Definition
	for _, file := range list.ByFile() {
		if err := t.countReplacement(ctx, file[0].Began, [2]*timeline.Definition{previous, file[0]}); err != nil {
			return err
		}
		if err := t.countFile(ctx, file); err != nil {
			return err
		}
		previous = file.Last()
	}
	return t.countReplacement(ctx, previous.Ended, [2]*timeline.Definition{previous, nil})
}

// countReplacement enters the whole contents of the files on both sides of a commit. A side is nil if the table does not
// exist there.
func (t *tally) countReplacement(ctx context.Context, commit mvcc.Commit, sides [2]*timeline.Definition) error {
	existing := slices.DeleteFunc(slices.Clone(sides[:]), func(d *timeline.Definition) bool { return d == nil })
	if !inSpan(commit) || !slices.ContainsFunc(existing, t.underNamedTable) {
		return nil
	}
	for _, d := range existing {
		if !t.checkReadable(d) {
			return nil
		}
	}
	for side, at := range [2]pg.LSN{commit.Start, commit.End} {
		d := sides[side]
		if d == nil {
			continue
		}
		m, err := t.Moment(ctx, at)
		if err != nil {
			return err
		}
		file := &t.ledger(commit, d.Oid).files[side]
		err = m.EachVisible(ctx, d.File, func(_ heap.TID, tuple heap.Tuple) error {
			file.add(layout{d.Table}.digest(tuple))
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// countFile enters the tuples that were written while the table had one file. A partition counts from the commit that
// attached it through the one that detached it.
func (t *tally) countFile(ctx context.Context, file timeline.Definitions) error {
	covered := slices.DeleteFunc(slices.Clone(file), func(d *timeline.Definition) bool { return !t.underNamedTable(d) })
	if len(covered) == 0 || !t.checkReadable(covered[0]) {
		return nil
	}
	span := covered.Extent()
	// The table joined or left the tree while it had this file. Widen the span to include that commit's record.
	if covered[0] != file[0] {
		span.After = covered[0].Began.Start
	}
	if covered.Last() != file.Last() {
		span.Until = covered.Last().Ended.End
	}
	since := cmp.Or(file[0].Began.End, t.Since) // countReplacement has what was written before the table got the file
	oid := file[0].Oid
	counts := func(c mvcc.Commit) bool { return inSpan(c) && t.underNamedTableAround(file, c) }
	return t.Versions(ctx, file[0].File, since, span.After, span.Until, func(v *mvcc.Version) {
		tuple := v.Tuple.Tuple
		// A version that one transaction both wrote and removed is no change by itself, but is part of a chain.
		if counts(v.Born) && v.Born.End == v.Died.End {
			t.ledger(v.Born, oid).addInterim(v)
			return
		}
		if counts(v.Born) {
			t.ledger(v.Born, oid).add(layout{file.At(v.Born.End).Table}, tuple)
		}
		if counts(v.Died) {
			t.ledger(v.Died, oid).remove(layout{file.At(v.Died.End).Table}, tuple, pageread.HasSuccessor(v.TID, tuple))
		}
	})
}

// checkReadable reports whether a table has tuples in the history. If its rows are elsewhere, it records that.
func (t *tally) checkReadable(d *timeline.Definition) bool {
	if reason := pageread.WhyUnreadable(d.Relation); reason != "" {
		t.unreadable(d.Relation, reason)
		return false
	}
	return d.Kind != pageread.PartitionedTable
}

// open reads the catalogs of two moments, and notes the names that the covered tables have there.
func (t *tally) open(ctx context.Context, before, after *pageread.Moment) (*database, error) {
	d, err := openDatabase(ctx, before, after, t.Database)
	if err != nil {
		return nil, err
	}
	d.namedOIDs = t.namedOIDs
	for _, p := range d.tables() {
		table := d.table(p.latest())
		if root := d.root(p); root != p.latest() {
			table.Root = d.table(root)
		}
		t.tables[table.OID] = table
	}
	t.history.Unreadable, err = d.appendCompressedHypertables(ctx, t.history.Unreadable, before, after)
	return d, err
}

func (t *tally) unreadable(r *pgcatalog.Relation, reason string) {
	t.history.Unreadable = appendNew(t.history.Unreadable, t.catalogsAtEnds.unreadable(r, reason))
}

// damaged records an error about a damaged page, and returns any other.
func (t *tally) damaged(r *pgcatalog.Relation, err error) error {
	if !isDamage(err) {
		return err
	}
	for _, e := range t.byEnd { // some of the tuples would give wrong counts
		delete(e.ledgers, r.Oid)
	}
	t.unreadable(r, err.Error())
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

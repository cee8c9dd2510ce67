package rowchange

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file compares the rows of one tree at two moments. Gone and fresh tuples are paired in three rounds:
//
//  1. along their chains, if a single commit lies between the moments;
//  2. by key within each leaf;
//  3. by key across the leaves, for rows that moved to another partition.
//
// A pair is an update. The gone tuples that remain are deletions, and the fresh ones insertions.

// batchRows are printed by one query.
const batchRows = 4096

// leaf is a table with storage, and those of its changed tuples that no update chain connects. old and new are the
// table at the two moments, or nil where it does not exist.
type leaf struct {
	relationPair
	gone, fresh pageread.TIDSet
	moved       pageread.TIDSet  // for one commit: those of gone whose rows went to another partition
	table       *Table           // set once it has changes
	queries     [2]*stored.Query // by side; set with table
}

// file returns the leaf's file on a side on which it exists.
func (l *leaf) file(s side) pg.RelFileLocator {
	if s == earlier {
		return l.old.File
	}
	return l.new.File
}

// compareTree emits the changes of one table, or of the partitions of one tree.
func (c *comparison) compareTree(ctx context.Context, p *printer, pairs []relationPair) error {
	p.spools = [2]*pageread.Spool{c.before.NewSpool(), c.after.NewSpool()}
	defer p.spools[earlier].Close()
	defer p.spools[later].Close()
	d := p.database
	var groups [][]*leaf // rows are paired within each
	for _, pair := range pairs {
		l := &leaf{relationPair: pair, gone: pageread.TIDSet{}, fresh: pageread.TIDSet{}, moved: pageread.TIDSet{}}
		err := c.scanLeaf(ctx, p, l)
		c.sawWrittenTuples = c.sawWrittenTuples || l.table != nil || len(l.gone)+len(l.fresh) > 0
		if err == nil && len(l.gone)+len(l.fresh) == 0 {
			continue
		}
		if err == nil {
			err = p.describe(ctx, l)
		}
		if err != nil {
			if err := c.failed(ctx, d, err, l); err != nil {
				return err
			}
			continue
		}
		if i := slices.IndexFunc(groups, func(g []*leaf) bool { return d.exchangeRows(g[0], l) }); i >= 0 {
			groups[i] = append(groups[i], l)
		} else {
			groups = append(groups, []*leaf{l})
		}
	}
	for _, group := range groups {
		if err := c.failed(ctx, d, c.emitUnchained(ctx, p, group), group...); err != nil {
			return err
		}
		for _, l := range group {
			c.noteLostDefault(l)
		}
	}
	return nil
}

// noteLostDefault explains the rows that differ by a column that was added before a rewrite. The rewrite stores the
// column's default in every row, and removes it from pg_attribute.
func (c *comparison) noteLostDefault(l *leaf) {
	// c.counts has the tables of which a change was emitted. A column's Missing is the default that pg_attribute still
	// has.
	if _, listed := c.counts[l.table]; !listed || !l.existsAtBoth() || l.sameFile() {
		return
	}
	const note = "a column was added and the table was rewritten, so rows that have a value in that column count as changed, even if it is the default"
	if slices.ContainsFunc(l.table.Columns, func(c Column) bool { return c.Added && c.Missing == nil }) && !slices.Contains(c.report.Notes, note) {
		c.report.Notes = append(c.report.Notes, note)
	}
}

// exchangeRows reports whether a row that left one partition is recognized in another.
//
// Both must have the same columns and key, and must have stayed in their tree, unless the contents of one name are
// compared. Rows do not move between inheritance children, so those are excluded unless the user named them.
func (d *database) exchangeRows(a, b *leaf) bool {
	stayed := func(l *leaf) bool { return l.existsAtBoth() && d.old.Root(l.old).Oid == d.new.Root(l.new).Oid }
	child := func(l *leaf) bool { return len(l.latest().Inherits) > 0 && !d.namedOIDs[l.latest().Oid] }
	return !child(a) && !child(b) && (d.comparesByName() || (stayed(a) && stayed(b))) && sameColumns(a.table, b.table)
}

func sameColumns(a, b *Table) bool {
	return slices.Equal(a.Key, b.Key) && slices.EqualFunc(a.Columns, b.Columns, func(x, y Column) bool {
		return x.Name == y.Name && x.Added == y.Added && x.Dropped == y.Dropped && bytes.Equal(x.Missing, y.Missing)
	})
}

// failed marks tables as unreadable if err is their fault, and returns any other error. A damaged page or an SQL error
// is their fault. An error of the caller's function is not, nor is a clone that failed to start (clones.Err).
func (c *comparison) failed(ctx context.Context, d *database, err error, leaves ...*leaf) error {
	if theirs, ok := errors.AsType[callbackError](err); ok {
		return theirs.error
	}
	_, refused := errors.AsType[*pgconn.PgError](err)
	faultOfTable := refused || isDamage(err)
	if err == nil || ctx.Err() != nil || c.clones.Err != nil || !faultOfTable {
		return err
	}
	for _, l := range leaves {
		c.reportFailure(d, l.latest(), err)
	}
	return nil
}

// scanLeaf finds the changed tuples of a table. It emits the updates that t_ctid shows, and leaves the rest in l.
func (c *comparison) scanLeaf(ctx context.Context, p *printer, l *leaf) error {
	// keep returns a function that adds tuples to a set, and to the spool of their side.
	keep := func(set pageread.TIDSet, s side) pageread.TupleFunc {
		return func(tid heap.TID, t heap.Tuple) error {
			c.clones.launch(ctx)
			set.Add(tid)
			p.spools[s].Add(l.file(s), tid, t)
			return nil
		}
	}
	gone, fresh := keep(l.gone, earlier), keep(l.fresh, later)
	// was and is say at which moments the leaf's rows count. In a span with named tables, those are the moments at
	// which it belongs to one of them. Unless both count and the file is the same, all its rows are gone or fresh.
	was, is := l.old != nil, l.new != nil
	if d := p.database; d.hasNamedTables() && !d.comparesByName() && !c.oneCommit {
		was, is = d.old.Under(l.latest().Oid, d.namedOIDs), d.new.Under(l.latest().Oid, d.namedOIDs)
	}
	if was && is && l.sameFile() {
		if c.oneCommit {
			if err := c.emitUnwritten(ctx, p, l); err != nil {
				return err
			}
			return c.scanChains(ctx, p, l, fresh)
		}
		return c.diff().Scan(ctx, l.new.File, c.addProgress, gone, fresh)
	}
	if was {
		if err := c.before.ScanVisible(ctx, l.old.File, c.addProgress, gone); err != nil {
			return err
		}
	}
	if is {
		return c.after.ScanVisible(ctx, l.new.File, c.addProgress, fresh)
	}
	return nil
}

// emitUnwritten emits the rows that a commit did not write, if it dropped a column of their table.
func (c *comparison) emitUnwritten(ctx context.Context, p *printer, l *leaf) error {
	if !c.IncludeDroppedValues || !slices.ContainsFunc(c.report.Events, func(e Event) bool {
		return e.OID == l.new.Oid && slices.ContainsFunc(e.Columns, func(e ColumnEvent) bool { return e.Kind == ColumnDropped })
	}) {
		return nil
	}
	var batch []mvcc.Tuple
	err := c.before.ScanVisible(ctx, l.old.File, c.addProgress, func(tid heap.TID, t heap.Tuple) error {
		stays, err := c.after.Visible(ctx, t)
		if err != nil || !stays {
			return err
		}
		batch = append(batch, mvcc.Tuple{Tuple: slices.Clone(t), TID: tid})
		if len(batch) < batchRows {
			return nil
		}
		err = c.emitUpdates(ctx, p, l, batch, batch)
		batch = batch[:0]
		return err
	})
	if err != nil {
		return err
	}
	return c.emitUpdates(ctx, p, l, batch, batch)
}

// scanChains is scanLeaf for one commit in one file. A chain may lead to any block, so it first spools all changed tuples.
// It then follows the chains in batches, and emits the updates. The scan reports their new versions as fresh too, so those
// are removed from l.fresh at the end.
func (c *comparison) scanChains(ctx context.Context, p *printer, l *leaf, fresh pageread.TupleFunc) error {
	updated := pageread.TIDSet{}
	gone := func(tid heap.TID, t heap.Tuple) error {
		c.clones.launch(ctx)
		p.spools[earlier].Add(l.old.File, tid, t)
		if pageread.HasSuccessor(tid, t) {
			updated.Add(tid)
			return nil
		}
		l.gone.Add(tid)
		if pageread.MovedAway(t) {
			l.moved.Add(tid)
		}
		return nil
	}
	diff := c.diff()
	diff.Transient = func(tid heap.TID, t heap.Tuple) error {
		if writtenByUpdate(t) { // no chain leads to an inserted tuple
			p.spools[later].Add(l.new.File, tid, t)
		}
		return nil
	}
	if err := diff.Scan(ctx, l.new.File, c.addProgress, gone, fresh); err != nil {
		return err
	}

	f := &follower{after: c.after, spool: p.spools[later], leaf: l}
	successors := pageread.TIDSet{}
	err := p.eachBatch(ctx, earlier, l, updated, func(batch []mvcc.Tuple) error {
		olds, news, err := f.follow(ctx, batch)
		if err != nil {
			return err
		}
		for _, t := range news {
			successors.Add(t.TID)
		}
		return c.emitUpdates(ctx, p, l, olds, news)
	})
	l.fresh.Subtract(successors)
	return err
}

// emitUpdates prints pairs of versions, from both clones in step, and emits those that differ.
func (c *comparison) emitUpdates(ctx context.Context, p *printer, l *leaf, olds, news []mvcc.Tuple) error {
	if len(olds) == 0 {
		return nil
	}
	if err := p.describe(ctx, l); err != nil {
		return err
	}
	oldRows := l.queries[earlier].Print(ctx, olds)
	defer oldRows.Close()
	newRows := l.queries[later].Print(ctx, news)
	defer newRows.Close()
	for i := range olds {
		change := Change{
			Table: l.table, Kind: Update, Link: rowlife.Chained(),
			OldTID: olds[i].TID, OldXmin: olds[i].Xmin(),
			NewTID: news[i].TID, NewXmin: news[i].Xmin(),
			Unwritten: olds[i].TID == news[i].TID,
		}
		var err error
		if change.Old, err = oldRows.Next(); err != nil {
			return err
		}
		if change.New, err = newRows.Next(); err != nil {
			return err
		}
		c.countIfUnchanged(&change)
		if err := c.emit(change); err != nil {
			return err
		}
	}
	return nil
}

// emitUnchained emits the remaining tuples of some tables. A key is unique only within its table, so rows are paired there
// first. What is left is paired across the tables where the key leaves no doubt.
func (c *comparison) emitUnchained(ctx context.Context, p *printer, group []*leaf) error {
	// leaves reports whether a row may have left a partition. For one commit, the old tuple's header says so.
	leaves := func(l *leaf) bool { return len(l.moved) > 0 || (!c.oneCommit && len(l.gone) > 0) }
	var across *matcher
	if len(group) > 1 && slices.ContainsFunc(group, leaves) && slices.ContainsFunc(group, func(l *leaf) bool { return len(l.fresh) > 0 }) {
		across = c.matcher(group[0].table)
		across.acrossPartitions = true
		defer across.close()
	}
	for _, l := range group {
		err := c.linkWithin(ctx, p, l, func(change Change) error {
			stays := change.Kind == Delete && c.oneCommit && !l.moved.Has(change.OldTID)
			if across == nil || change.Kind == Update || stays {
				return c.emit(change)
			}
			return across.add(change)
		})
		if err != nil {
			return err
		}
	}
	if across == nil {
		return nil
	}
	return across.flush(func(change Change) error {
		// For one commit, every old row here has moved. If no other partition has its key, the move changed the key or
		// the key is ambiguous, so the row cannot be traced.
		rekeyed := change.Kind == Delete || (change.Kind == Update && change.Moved == nil)
		switch {
		case !c.oneCommit:
		case rekeyed:
			change.Link = rowlife.Untraced()
		case change.Kind == Update:
			change.Link = rowlife.Chained()
		}
		return c.splitReplacedRow(change, c.emit)
	})
}

// linkWithin is pairWithin, and decides for one transaction which of the pairs are one row.
func (c *comparison) linkWithin(ctx context.Context, p *printer, l *leaf, fn func(Change) error) error {
	if c.transaction == nil {
		return c.pairWithin(ctx, p, l, fn)
	}
	// A Rebuild tells whether rows were copied to a new file. The zero value says that they were not, so a pair is one
	// row only if its values are equal. Untraced means that the row may live on under any key.
	rebuild := &pageread.Rebuild{}
	if l.existsAtBoth() && !l.sameFile() {
		var err error
		if rebuild, err = c.examineRebuild(ctx, c.transaction.commit(), l.relationPair, l.table); err != nil {
			return err
		}
	}
	return c.pairWithin(ctx, p, l, func(change Change) error {
		switch {
		case change.Kind == Insert:
		case l.moved.Has(change.OldTID):
			change.Link = rowlife.Untraced()
		case change.Kind == Update:
			change.Link = rowlife.Decide(rebuild.To(change.NewTID), equalThroughout(l.table.Columns, change.Old, change.New))
		case mayLiveOn(rebuild, l.table):
			change.Link = rowlife.Untraced()
		}
		return c.splitReplacedRow(change, fn)
	})
}

func (c *comparison) matcher(t *Table) *matcher {
	m := newMatcher(t.Key, t.Columns)
	// Rows that are otherwise equal may have lost a value to a dropped column. emit decides whether they are wanted.
	m.emitEqualPairs = c.IncludeUnchanged || c.IncludeDroppedValues
	return m
}

// pairWithin calls fn for the remaining tuples of a table. If there are old and new ones, they are paired by key.
func (c *comparison) pairWithin(ctx context.Context, p *printer, l *leaf, fn func(Change) error) error {
	if len(l.gone) == 0 {
		return p.each(ctx, later, l, fn)
	} else if len(l.fresh) == 0 {
		return p.each(ctx, earlier, l, fn)
	}
	m := c.matcher(l.table)
	defer m.close()
	deleted := make(chan error)
	go func() { deleted <- p.each(ctx, earlier, l, m.add) }()
	err := p.each(ctx, later, l, m.add)
	if err := cmp.Or(<-deleted, err); err != nil {
		return err
	}
	return m.flush(fn)
}

// isDamage reports whether an error is about a page that the nodes cannot reconstruct, or whose contents are invalid.
func isDamage(err error) bool {
	return pageapi.CodeOf(err) == pageapi.Corrupt || errors.Is(err, mvcc.ErrDamaged)
}

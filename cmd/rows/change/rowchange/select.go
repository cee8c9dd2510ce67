package rowchange

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file finds the transactions of a span by what they did to a named table. DDL shows in the table's timeline. Writes
// of rows show in the nodes' notes, or else in the tuples, on which a clone also tests the user's condition. Without a
// table, destructive.go does the search.

// writeKinds has the valid elements of Selection.Kinds, with their bits in the nodes' notes. DDL has none.
var writeKinds = map[string]pageapi.WriteKinds{"insert": pageapi.Inserts, "update": pageapi.Updates, "delete": pageapi.Deletes, "truncate": 0, "drop": 0}

// Select finds transactions. The set may be empty. The caller keeps garbage collection away from them.
func (s *Source) Select(ctx context.Context, selection Selection) (*Set, error) {
	if err := selection.check(); err != nil {
		return nil, err
	}
	if len(selection.XIDs) > 0 {
		return s.selectXIDs(ctx, selection.Branch, selection.XIDs)
	}
	c, err := s.newComparison(ctx, Span{Branch: selection.Branch, From: selection.From, To: selection.To}, anyCommits)
	if err != nil {
		return nil, err
	}
	r := &selector{Selection: selection, comparison: c, found: map[pg.LSN]*Transaction{}}
	if r.since, err = pageread.Since(ctx, s.Pages, c.before, c.after.At); err != nil {
		return nil, err
	}
	c.clones = s.newClones(c.before, c.after)
	if err := session.JoinClose(r.run(ctx), c.clones.Close()); err != nil {
		return nil, err
	}
	set := &Set{Branch: c.after.At.Branch, Transactions: inCommitOrder(slices.Collect(maps.Values(r.found))), Notes: c.report.Notes}
	return set, s.completeMembers(ctx, set)
}

func (s Selection) check() error {
	for _, kind := range s.Kinds {
		if _, ok := writeKinds[kind]; !ok {
			return pageapi.Errorf(pageapi.Invalid, "unknown kind of change %q; use insert, update, delete, truncate or drop", kind)
		}
	}
	switch {
	case len(s.XIDs) > 0 && (s.From != 0 || len(s.Touching)+len(s.Kinds)+len(s.Matching) > 0):
		return pageapi.Errorf(pageapi.Invalid, "transactions are selected either by their IDs or by a span")
	case len(s.XIDs)+len(s.Touching) == 0 && (s.writes() != 0 || s.hasCondition()):
		return pageapi.Errorf(pageapi.Invalid, "a selection by changed rows needs a table; use --touching")
	}
	return nil
}

func (s Selection) hasCondition() bool { return s.Matching != "" }

func (s Selection) wants(kind string) bool {
	return len(s.Kinds) == 0 || slices.Contains(s.Kinds, kind)
}

func (s Selection) writes() (kinds pageapi.WriteKinds) {
	for name, kind := range writeKinds {
		if s.wants(name) {
			kinds |= kind
		}
	}
	return kinds
}

// selector is one call of Select for a span.
//
// Of the Selection, Touching has the named tables, Kinds the wanted kinds of change (all if empty), and Matching the
// user's SQL condition, if any.
type selector struct {
	Selection
	*comparison
	since pg.LSN                  // as in Span
	found map[pg.LSN]*Transaction // by the ends of their commit records
}

func (r *selector) hasFound(c mvcc.Commit) bool { return r.found[c.End] != nil }

func (r *selector) add(c mvcc.Commit) {
	if inSpan(c) && !r.hasFound(c) {
		r.found[c.End] = newTransaction(r.after.At.Branch, pageapi.Commit(c))
	}
}

func (r *selector) run(ctx context.Context) error {
	for _, name := range r.Touching {
		if err := r.touching(ctx, name); err != nil {
			return err
		}
	}
	if len(r.Touching) > 0 {
		return nil
	}
	databases, err := r.databases(ctx, r.since)
	for _, t := range databases {
		if err == nil {
			err = r.destructive(ctx, t)
		}
	}
	return err
}

// touching adds the transactions that changed one table.
//
// It searches in three places: the commits that redefined the table (redefinitions), the writes to each of its files
// (writers), and the writes that followed a rewrite within one transaction (afterRewrites).
func (r *selector) touching(ctx context.Context, name pgcatalog.RelName) error {
	name, err := r.source.encodeName(ctx, name, r.before, r.after)
	if err != nil {
		return err
	}
	t := r.scope()
	if err := t.findTable(ctx, name); err != nil {
		return err
	}
	t.Since = r.since
	r.report.Notes = appendNew(r.report.Notes, t.notes...)
	if err := t.readSchema(ctx); err != nil {
		return err
	}
	values := newValueReader(t, r.clones)
	defer values.close(ctx)
	files := map[pg.RelFileLocator]timeline.Definitions{}
	for _, oid := range t.schema.OIDs() {
		list, err := t.schema.Table(ctx, oid)
		if err != nil {
			return err
		}
		for i, d := range list {
			if !t.underNamedTable(d) {
				continue
			}
			if reason := pageread.WhyUnreadable(d.Relation); reason != "" {
				return pageapi.Errorf(pageapi.Invalid, "cannot select transactions by table %s: %s", nameOf(d.Relation), reason)
			}
			if err := r.redefinitions(ctx, values, list, i); err != nil {
				return err
			}
			if d.Kind != pageread.PartitionedTable && r.writes() != 0 {
				files[d.File] = list
			}
		}
	}
	if err := r.writers(ctx, values, files); err != nil {
		return err
	}
	for file, list := range files {
		i := slices.IndexFunc(list, func(d *timeline.Definition) bool { return d.File == file })
		rewritten := i > 0 && endingEvent(list, i-1) != Truncated
		if c := list[i].Began; rewritten && values.underNamedTableAround(list, c) && !r.hasFound(c) {
			if err := r.afterRewrites(ctx, values, list[i-1], list[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// redefinitions adds the commits that began and ended a table's i-th definition, if they are of the wanted kinds.
//
// A commit that created or truncated the table has inserted all rows that the table has afterwards. With a condition, a
// truncation or a drop counts if one of the rows before it matches, and any other alteration does not count.
func (r *selector) redefinitions(ctx context.Context, values *valueReader, list timeline.Definitions, i int) error {
	d := list[i]
	byRows := func(commit mvcc.Commit, at pg.LSN) error { // adds the commit if one of the table's rows matches
		if !inSpan(commit) || d.Kind == pageread.PartitionedTable {
			return nil
		}
		m, err := r.source.moment(ctx, r.after.At.Branch, at)
		if err != nil {
			return err
		}
		return m.EachVisible(ctx, d.File, func(_ heap.TID, t heap.Tuple) error {
			return r.addIfMatching(ctx, values, d, slices.Clone(t), at, commit)
		})
	}
	if filled := i == 0 || endingEvent(list, i-1) == Truncated; filled && r.wants("insert") {
		if err := byRows(d.Began, d.After); err != nil {
			return err
		}
	}
	// If nothing narrows the selection, creating the table counts even without rows.
	if i == 0 && len(r.Kinds)+len(r.Matching) == 0 {
		r.add(d.Began)
	}
	switch event := endingEvent(list, i); {
	case event == maintenance || !r.wantsEndingEvent(list, i):
	case !r.hasCondition():
		r.add(d.Ended)
	case event != Altered:
		return byRows(d.Ended, d.Until)
	}
	return nil
}

// wantsEndingEvent tests what ended the i-th definition. One commit may both truncate a table and drop a column.
func (s Selection) wantsEndingEvent(list timeline.Definitions, i int) bool {
	return s.wants(string(endingEvent(list, i))) || (s.wants("drop") && i+1 < len(list) && list[i].LosesColumn(list[i+1]))
}

// maintenance ends a definition without changing rows or columns, as VACUUM FULL does.
const maintenance EventKind = ""

// endingEvent says what ended the i-th definition: Dropped for the table or a column, Truncated, Altered or maintenance.
func endingEvent(list timeline.Definitions, i int) EventKind {
	d := list[i]
	if i == len(list)-1 {
		return Dropped // d.Ended is zero if the table remains
	}
	switch next := list[i+1]; {
	case d.File != next.File && replacement(d.Relation, next.Relation) == Truncated:
		return Truncated
	case d.LosesColumn(next):
		return Dropped
	case nameOf(d.Relation) != nameOf(next.Relation), !slices.Equal(d.Declarations, next.Declarations),
		!slices.EqualFunc(d.Attributes, next.Attributes, func(a, b tabledef.Attribute) bool { return a.Name == b.Name && a.Type == b.Type }):
		return Altered
	// next.Altered names the columns whose rows in pg_attribute the commit wrote.
	case d.File != next.File && slices.ContainsFunc(d.Attributes, func(a tabledef.Attribute) bool {
		return a.Missing == nil && slices.Contains(next.Altered, a.Name) // any rewrite clears attmissingval
	}):
		return Altered // ALTER COLUMN TYPE ... USING may keep the type
	}
	return maintenance
}

// addIfMatching adds a commit if a tuple that it wrote or removed satisfies the condition, possibly not until values is
// flushed.
func (r *selector) addIfMatching(ctx context.Context, values *valueReader, d *timeline.Definition, t heap.Tuple, at pg.LSN, commit mvcc.Commit) error {
	if !r.hasCondition() || r.hasFound(commit) {
		r.add(commit)
		return nil
	}
	return values.queueTest(ctx, d, t, at, r.Matching, func() { r.add(commit) })
}

// writers adds the transactions that wrote tuples of some files. It reads pages only for a condition, and where the
// nodes' notes are incomplete.
func (r *selector) writers(ctx context.Context, values *valueReader, files map[pg.RelFileLocator]timeline.Definitions) error {
	kinds := r.writes()
	// unclear has the commits that their notes do not decide. The pages around those, and in the gaps, are scanned
	// below.
	var unclear []*Transaction
	gaps, err := r.source.Pages.Writes(ctx, r.after.At, r.before.LSN, func(c pageapi.CommitWrites) error {
		wrote := slices.ContainsFunc(c.Files, func(f pageapi.FileWrites) bool {
			list := files[f.File]
			if list == nil || f.Kinds&kinds == 0 {
				return false
			}
			// A rewrite inserts into the next file, and pg_repack writes that before the table has it.
			return values.underNamedTableAround(list, mvcc.Commit(c.Commit)) &&
				(list.At(c.Start).File == f.File || (list.At(c.End).File == f.File && f.Kinds&kinds != pageapi.Inserts))
		})
		// A Partial note is incomplete, so it cannot rule a commit out.
		if wrote && !r.hasCondition() {
			r.add(mvcc.Commit(c.Commit))
			r.found[c.End].applyNote(c)
		} else if wrote || c.Partial {
			unclear = append(unclear, &Transaction{Start: c.Start, End: c.End, WritesAfter: r.since})
			// The note's first write is a closer bound than r.since, but is used only if it is certain to be retained.
			if !c.Partial && (r.since != allBlocks || c.First > r.before.LSN) {
				unclear[len(unclear)-1].WritesAfter = c.First
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	scans := windows(unclear)
	// A gap is a part of the span for which the nodes have no notes.
	for _, gap := range gaps {
		scans = append(scans, window{Range: mvcc.Range{After: gap.After, Until: gap.At}, since: r.since})
	}
	for file, list := range files {
		held := slices.DeleteFunc(slices.Clone(list), func(d *timeline.Definition) bool { return d.File != file })
		for _, w := range scans {
			if err := r.scan(ctx, values, held, w); err != nil {
				return fmt.Errorf("could not search table %s: %w", nameOf(list.Last().Relation), err)
			}
		}
	}
	return values.flush(ctx)
}

// scan adds the transactions of a window that wrote tuples of one file, given the definitions that had that file.
func (r *selector) scan(ctx context.Context, values *valueReader, list timeline.Definitions, w window) error {
	file, extent, kinds := list[0].File, list.Extent(), r.writes()
	var failure error
	// A version is evidence for two commits: the one that wrote it, by an insert or an update, and the one that removed
	// it, by a delete or an update. For each, it is tested at a position at which it is visible.
	visit := func(v *mvcc.Version) {
		test := func(c mvcc.Commit, kind pageapi.WriteKinds, updated bool, at pg.LSN) {
			if updated {
				kind = pageapi.Updates
			}
			if v.Born == v.Died { // its columns and TOAST values exist just after the commit
				at = c.End
			}
			at = min(max(at, extent.After), extent.Until)
			filled := c == list[0].Began && kind == pageapi.Inserts // left to redefinitions and afterRewrites
			if failure == nil && inSpan(c) && kinds&kind != 0 && !filled && values.underNamedTableAround(list, c) {
				failure = r.addIfMatching(ctx, values, list.At(at), v.Tuple.Tuple, at, c)
			}
		}
		test(v.Born, pageapi.Inserts, writtenByUpdate(v.Tuple.Tuple), v.Born.End)
		test(v.Died, pageapi.Deletes, pageread.HasSuccessor(v.TID, v.Tuple.Tuple), v.Died.Start)
	}
	err := values.Versions(ctx, file, w.since, max(w.After, extent.After), min(w.Until, extent.Until), visit)
	// The transactions that created and removed the file may have written rows too, as a migration does.
	for _, c := range []mvcc.Commit{list[0].Began, list.Last().Ended} {
		at := min(c.End, extent.Until)
		if err == nil && w.After < c.End && c.End <= w.Until && !r.hasFound(c) {
			err = values.VersionsOf(ctx, file, w.since, mvcc.Range{After: c.Start, Until: c.End}, mvcc.Range{After: at, Until: at}, visit)
		}
	}
	return errors.Join(err, failure)
}

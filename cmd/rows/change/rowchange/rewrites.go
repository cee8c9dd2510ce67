package rowchange

import (
	"cmp"
	"context"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file tells Select whether a transaction that rewrote a table also changed its rows. The copies that the rewrite
// made look like insertions, and must not count.

// afterRewrites adds the commit that began a definition by a rewrite, if it went on to write rows of the wanted kinds.
// A new file has only copies until the table's row in pg_class names it.
//
// old is the definition before that commit. The transaction may have rewritten the table several times, and each new
// file is examined in two steps:
//
//  1. Search for the position at which a row of pg_class first named the file.
//  2. Visit the tuples in the blocks that changed after that. One that the transaction removed shows an update or a
//     delete. One that it wrote shows an insert, unless an UPDATE made it or it was there at that position.
//
// The user's condition can be tested only in the last file. If the outcome depends on another one, the selection fails.
func (r *selector) afterRewrites(ctx context.Context, values *valueReader, old, d *timeline.Definition) error {
	commit := d.Began
	m, err := r.source.moment(ctx, r.after.At.Branch, commit.Start)
	if err != nil {
		return err
	}
	catalog, err := m.Catalog(ctx, values.Database)
	if err != nil {
		return err
	}
	class := catalog.Relations[pgClass].File
	// files has each file that the table had within the commit, with the rows of pg_class that name it.
	files := values.schema.Files(d)
	delete(files, old.File)
	untested := false // the columns of an intermediate file are not known
	for file, rows := range files {
		probe := pageread.TupleProbe{Pages: m.Past, File: class}
		_, filled, err := pageread.SearchBack(commit.Start, pageread.Exactly, func(lsn pg.LSN) (named bool, err error) {
			for i := 0; lsn > r.since && i < len(rows) && !named && err == nil; i++ {
				named, err = probe.Exists(ctx, rows[i], lsn)
			}
			return named, err
		})
		if err != nil {
			return err
		}
		probe = pageread.TupleProbe{Pages: m.Past, File: file}
		visit := func(v *mvcc.Version) error {
			removal := "delete"
			if pageread.HasSuccessor(v.TID, v.Tuple.Tuple) {
				removal = "update"
			}
			// Only this commit is resolved, so the span has no other.
			if !inSpan(v.Died) || !r.wants(removal) {
				if !inSpan(v.Born) || !r.wants("insert") || writtenByUpdate(v.Tuple.Tuple) {
					return nil
				} else if copied, err := probe.Exists(ctx, v, filled); copied || err != nil {
					return err
				}
			}
			if file != d.File && r.hasCondition() {
				untested = true
				return nil
			}
			return r.addIfMatching(ctx, values, d, v.Tuple.Tuple, d.After, commit)
		}
		var failure error
		record := mvcc.Range{After: commit.Start, Until: commit.End}
		err = values.VersionsOf(ctx, file, filled, record, mvcc.Range{After: commit.Start, Until: commit.Start}, func(v *mvcc.Version) {
			if failure == nil {
				failure = visit(v)
			}
		})
		if err := cmp.Or(err, failure, values.flush(ctx)); err != nil {
			return err
		}
	}
	if untested && !r.hasFound(commit) {
		return pageapi.Errorf(pageapi.Invalid, "cannot evaluate the condition for the rows that transaction %d wrote between two rewrites of table %s; "+
			"select the spans before and after it separately, or omit --matching", commit.XID, nameOf(d.Relation))
	}
	return nil
}

package pageread

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file looks inside one transaction. Nothing is pruned before it commits, so the pages then have every version that
// it wrote, also those that it replaced itself. In the catalogs, those show the steps of a migration.

const pgAttribute, pgClass pg.Oid = 1249, 1259

// commitReader reads what one transaction wrote, from the pages just before its commit. They include the files that the
// commit removes.
type commitReader struct {
	before, after *Moment
	catalog       Catalog // before the commit
	first         pg.LSN  // precedes the transaction's writes
}

func openCommit(ctx context.Context, pages *pageapi.Client, branch uint32, commit mvcc.Commit, db pg.Oid) (r *commitReader, err error) {
	r = &commitReader{}
	if r.before, err = Open(ctx, pages, branch, commit.Start); err != nil {
		return nil, err
	}
	if r.after, err = Open(ctx, pages, branch, commit.End); err != nil {
		return nil, err
	}
	if r.first, err = FirstWrite(ctx, pages, branch, commit.XID, commit.Start); err != nil {
		return nil, err
	}
	r.catalog, err = r.before.Catalog(ctx, db)
	return r, err
}

// writtenTuple is a tuple that the transaction created, removed, or both.
type writtenTuple struct {
	mvcc.Tuple
	created, removed bool
}

// eachWritten calls fn for the written tuples of a file, in the blocks that changed after an LSN.
func (r *commitReader) eachWritten(ctx context.Context, file pg.RelFileLocator, since pg.LSN, fn func(writtenTuple) error) error {
	size, err := r.before.Past.Blocks(ctx, pg.RelFork{RelFileLocator: file}, r.before.LSN)
	if err != nil {
		return err
	}
	changed, err := ChangedBlocks(ctx, r.before.client, r.before.At, since, []pg.RelFileLocator{file})
	if err != nil {
		return err
	}
	blocks := Below(changed[file], size)
	// The transaction began before the retained history, so any block may have its tuples.
	if changed == nil {
		blocks = BlockRange(0, size)
	}
	return r.before.EachTuple(ctx, file, blocks, func(tid heap.TID, t heap.Tuple) error {
		// Only this transaction's status differs between the two moments. It created the tuple if the inserter counts
		// as committed only afterwards. If neither that nor the visibility differs, it did not touch the tuple.
		older, err1 := r.before.Inserted(ctx, t)
		committed, err2 := r.after.Inserted(ctx, t)
		was, err3 := r.before.Visible(ctx, t)
		is, err4 := r.after.Visible(ctx, t)
		if err := errors.Join(err1, err2, err3, err4); err != nil {
			return err
		}
		if committed == older && was == is {
			return nil
		}
		return fn(writtenTuple{Tuple: mvcc.Tuple{Tuple: t, TID: tid}, created: !older, removed: !is})
	})
}

// newFile is a file that the transaction gave a table.
type newFile struct {
	pg.RelFileLocator
	filled pg.LSN // at which pg_class first named it; it then had the copies and nothing else
}

// newFiles returns the files that the transaction gave a table, in order. Each appears in a version of the table's row
// in pg_class, and a search finds when that version was written. Of several versions with one file, the first counts.
func (r *commitReader) newFiles(ctx context.Context, old *pgcatalog.Relation) (files []newFile, _ error) {
	probe := TupleProbe{Pages: r.before.Past, File: r.catalog.Relations[pgClass].File}
	err := r.eachWritten(ctx, probe.File, r.first, func(t writtenTuple) error {
		row := ClassRow(t.Tuple.Tuple, r.before.Major)
		if !t.created || row.Oid != old.Oid || row.File.Rel == old.File.Rel {
			return nil
		}
		// Tablespace 0 is the database's default, which is where pg_class itself is stored.
		file := pg.RelFileLocator{Spc: cmp.Or(row.File.Spc, probe.File.Spc), DB: old.File.DB, Rel: row.File.Rel}
		_, named, err := SearchBack(r.before.LSN, Exactly, func(lsn pg.LSN) (bool, error) {
			if lsn <= r.first {
				return false, nil
			}
			return probe.Exists(ctx, &mvcc.Version{Tuple: t.Tuple}, lsn)
		})
		files = append(files, newFile{file, named})
		return err
	})
	slices.SortFunc(files, func(a, b newFile) int { return cmp.Compare(a.filled, b.filled) })
	return slices.CompactFunc(files, func(a, b newFile) bool { return a.RelFileLocator == b.RelFileLocator }), err
}

// alteredColumns returns the names in the rows of pg_attribute that the transaction wrote for a table.
func (r *commitReader) alteredColumns(ctx context.Context, table pg.Oid) (names []string, _ error) {
	err := r.eachWritten(ctx, r.catalog.Relations[pgAttribute].File, r.first, func(t writtenTuple) error {
		if t.created && OidAt(t.Tuple.Tuple, 0) == table {
			names = append(names, SecondName(t.Tuple.Tuple))
		}
		return nil
	})
	return names, err
}

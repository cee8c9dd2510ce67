package rowchange

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file finds the positions from which deleted large objects can be recovered. A large object is a row of
// pg_largeobject_metadata and its pages in pg_largeobject, so the versions of those rows tell when it was written.

// DeletedLargeObjects tells the planner of undo where to read large objects that were deleted, by any transaction,
// between the start of a set and until. None of the wanted objects may exist at until. For each one that it finds, it
// returns the positions, including both ends, at which the object had its last state that members did not write.
//
// For example, another transaction writes an object, member X overwrites it, and Y deletes it. The range is from the
// end of the first commit to the start of X's.
func (s *Source) DeletedLargeObjects(ctx context.Context, set *Set, until pg.LSN, db pg.Oid, wanted map[pg.Oid]bool) (map[pg.Oid]mvcc.Range, error) {
	from := set.First().Start
	commits := map[pg.Oid]map[mvcc.Commit]int{} // 1 for a creation, -1 for a deletion, 0 for another write
	// The first scan finds the deletions. The second, of the contents, only has to reach the start of the last
	// deletion.
	for _, catalog := range []pg.Oid{pgLargeobjectMetadata, pgLargeobject} {
		last := from
		err := s.scanCatalog(ctx, Span{Branch: set.Branch, From: from, To: until}, db, catalog, func(v *mvcc.Version) {
			oid, weight := pageread.OidAt(v.Tuple.Tuple, firstColumn), 0
			if !wanted[oid] || v.Born == v.Died {
				return
			} else if catalog == pgLargeobjectMetadata {
				weight, last = 1, max(last, v.Died.Start)
			}
			if commits[oid] == nil {
				commits[oid] = map[mvcc.Commit]int{{}: 0} // the zero commit stands for all before the set
			}
			commits[oid][v.Born] += weight
			commits[oid][v.Died] -= weight
		})
		if err != nil {
			return nil, err
		} else if until = last; until == from {
			break
		}
	}
	intact := map[pg.Oid]mvcc.Range{}
	for oid, effects := range commits {
		// The list is newest first, so it begins with the deletion. Skip the members' writes that directly precede it.
		list := slices.SortedFunc(maps.Keys(effects), func(a, b mvcc.Commit) int { return cmp.Compare(b.End, a.End) })
		for set.Contains(list[1].XID) && effects[list[1]] == 0 {
			list = list[1:]
		}
		intact[oid] = mvcc.Range{After: max(from, list[1].End), Until: list[0].Start}
	}
	return intact, nil
}

// scanCatalog calls fn for the tuples of a system catalog that the commits of a span inserted or deleted.
func (s *Source) scanCatalog(ctx context.Context, span Span, db, catalog pg.Oid, fn func(*mvcc.Version)) error {
	c, err := s.newComparison(ctx, span, anyCommits)
	if err != nil {
		return err
	}
	t := c.scope()
	t.Database = db
	// Narrow the window to the time in which the database exists. It must exist at span.To.
	if err := t.clampToDatabase(ctx, span.To); err != nil {
		return err
	}
	d, err := openDatabase(ctx, t.Before, t.After, db)
	if err != nil {
		return err
	}
	size, err := t.Before.Past.Blocks(ctx, pg.RelFork{RelFileLocator: d.pair(catalog).old.File}, t.Before.LSN)
	if err != nil {
		return err
	}
	t.Since = t.Before.LSN
	if size > 0 { // otherwise no transaction has written the catalog before the span
		if t.Since, err = pageread.Since(ctx, s.Pages, t.Before, t.After.At); err != nil {
			return err
		}
	}
	return t.catalogVersions(ctx, d.pair(catalog), fn)
}

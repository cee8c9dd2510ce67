package episode

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/wal/pg"
)

// This file finds rewrites: small transactions, or runs of them, that updated or deleted most rows of a small table.
// Nodes do not count so few rows, so the evidence is the row versions in the table's pages.

const (
	maxExaminedTables = 200  // each costs a request for its size
	maxExaminedWrites = 3000 // of all small tables together; each costs a version of a page
	maxWritesPerRow   = 2    // a run that writes the same rows more often maintains counters
)

// versions is those of one table's rows.
type versions []RowVersion

// rewritten returns how many of the rows that existed before some commits were updated or deleted by them, at least, and
// whether those are most rows. If more commits than b.Count wrote in that time, the largest may be other work. So are
// the commits of except.
func (all versions) rewritten(b Bucket, except map[pg.LSN]bool) (rows int64, most bool) {
	var existed int64
	byCommit := map[pg.LSN]int64{}
	for _, v := range all {
		if v.Born > b.Start || v.Died <= b.Start {
			continue
		}
		existed++
		if v.Died <= b.End && !except[v.Died] {
			byCommit[v.Died]++
		}
	}
	sizes := slices.Sorted(maps.Values(byCommit))
	for _, n := range sizes[:min(int64(len(sizes)), b.Count)] {
		rows += n
	}
	return rows, rows > existed-rows
}

// rewrites returns the single commits that rewrote most rows, with the number of those.
func (all versions) rewrites() map[pg.LSN]int64 {
	found := map[pg.LSN]int64{}
	for _, v := range all {
		if v.Died != Never {
			found[v.Died]++
		}
	}
	maps.DeleteFunc(found, func(commit pg.LSN, _ int64) bool {
		_, most := all.rewritten(Bucket{Count: 1, Start: commit - 1, End: commit}, nil)
		return !most
	})
	return found
}

// findRewrites examines the tables with small updates or deletes, the least busy first. It adds single rewrites to the
// departures, and runs that rewrote a table to f.rewriting.
func (f *finder) findRewrites(ctx context.Context) error {
	writes := map[string]Bucket{} // in the span, by family
	for a, s := range f.small {
		if b := s.after(f.Span.Start); b.Count > 0 && a.Verb.harms() && !f.isRecord(a.Family) {
			sum := writes[a.Family]
			sum.add(b)
			writes[a.Family] = sum
		}
	}
	families := slices.SortedFunc(maps.Keys(writes), func(a, b string) int {
		return cmp.Or(cmp.Compare(writes[a].Count, writes[b].Count), cmp.Compare(a, b))
	})
	for _, family := range families[:min(len(families), maxExaminedTables)] {
		b := writes[family]
		b.Start = max(b.Start, f.Span.Start)
		all, err := f.readVersions(ctx, family, b)
		if err != nil {
			return err
		}
		if len(all) == 0 {
			continue
		}
		if err := f.examine(ctx, family, all); err != nil {
			return err
		}
	}
	return nil
}

// readVersions returns the row versions of a table during some writes. It returns none if the table is not small, or if
// the search would exceed maxExaminedWrites.
func (f *finder) readVersions(ctx context.Context, family string, writes Bucket) (versions, error) {
	if writes.Count == 0 || f.examined+writes.Count > maxExaminedWrites {
		return nil, nil
	}
	all, err := f.History.RowVersions(ctx, family, writes.Start, writes.End)
	if err != nil {
		return nil, err
	}
	if len(all) > 0 {
		f.examined += writes.Count
	}
	return all, nil
}

// examine finds the rewrites of one small table. If they are many, as in a short queue, they are its normal use.
func (f *finder) examine(ctx context.Context, family string, all versions) error {
	singles := all.rewrites()
	if len(singles) > massPrecedents {
		return nil
	}
	counted := map[pg.LSN]bool{} // a run has only small transactions
	for end, t := range f.notes {
		counted[end] = !isSmall(t)
	}
	for _, r := range f.runs {
		if r.Family != family || !r.Verb.harms() || r.Count < minRepeats {
			continue
		}
		rows, most := all.rewritten(r.Bucket, counted)
		for commit, n := range singles {
			if r.Start < commit && commit <= r.End && n > rows-n { // the others of the run only surround it
				most = false
			}
		}
		f.rewriting[r] = most && r.Count <= maxWritesPerRow*rows
	}
	var commits []Transaction
	for end := range singles {
		err := f.History.Commits(ctx, end-1, end, func(t Transaction) bool {
			commits = append(commits, t)
			return false
		})
		if err != nil {
			return err
		}
	}
	for _, t := range commits {
		if err := f.addRewrite(ctx, t, family, singles[t.End]); err != nil {
			return err
		}
	}
	return nil
}

// addRewrite makes a departure of a commit that rewrote a table, unless it is routine:
//
//   - It is counted, and has been judged so.
//   - It wrote one row, as any request does, and nothing shows that to be unusual for the table.
//   - The table is seen to have been rewritten at that time on the day before.
func (f *finder) addRewrite(ctx context.Context, t Transaction, family string, rows int64) error {
	if d := f.departed[t.End]; d != nil {
		d.notable = true
		return nil
	}
	i := slices.IndexFunc(t.Effects, func(e Effect) bool { return e.Family == family && e.Verb.harms() })
	if i < 0 || f.routine[t.End] {
		return nil
	}
	a := t.Effects[i].Activity
	unusual := f.knows(a.Database, t.Time) && slices.ContainsFunc(f.runs, func(r Run) bool { return r.Activity == a && r.includes(&t) })
	if rows == 1 && !unusual {
		return nil
	}
	dayBefore := t.Time.Add(-day)
	earlier, err := f.readVersions(ctx, family, f.small[a].near(Bucket{First: dayBefore, Last: dayBefore}, scheduleDrift))
	if err != nil {
		return err
	}
	if len(earlier.rewrites()) > 0 {
		return nil
	}
	t.Effects = slices.Clone(t.Effects)
	t.Effects[i].Rows = rows
	f.depart(&t).notable = true
	return nil
}

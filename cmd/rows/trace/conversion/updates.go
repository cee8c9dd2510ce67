package conversion

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file finds the transactions that updated a table during the life of a column, and among them the sweeps, which
// updated more than half of its rows.
//
// The nodes keep a note with the numbers of rows for each transaction that wrote at least 100. Of the others they know only
// the files, and those can be sweeps only in a small table. A busy table has too many updaters to measure them all. So
// the candidates are the largest with notes, and in a small table those next to its DDL.

const (
	smallTable    = 200 // rows
	maxCandidates = 32  // with notes, and on each side of a commit with DDL
)

// updates describes the updates whose effect lasts.
type updates struct {
	mayExist bool          // there may be some
	sweeps   []mvcc.Commit // in order
}

// updater is a transaction that updated the table.
type updater struct {
	mvcc.Commit
	rows int64 // 0 if it has no note
}

func (u updater) hasNote() bool { return u.rows != 0 }

// updateSearch says which updates are wanted. The columns of a table usually share one.
type updateSearch struct {
	first, last *period
	selected    selectedUpdates
}

// selectedUpdates says whether a search counts the updates of the selected transactions.
type selectedUpdates int

const (
	ignoreSelected selectedUpdates = iota // the caller reverts what they wrote
	countSelected                         // the caller keeps it, as in a column that they added
)

type fileSet map[pg.RelFileLocator]bool

// updatesDuring leaves out undos, and what they have undone.
func (r *Reader) updatesDuring(ctx context.Context, life []column, selected selectedUpdates) (u updates, _ error) {
	search := updateSearch{life[0].period, last(life).period, selected}
	if known, ok := r.updates[search]; ok || search.first.After >= search.last.Until {
		return known, nil
	}
	files, err := r.filesDuring(ctx, life)
	if err != nil {
		return u, err
	}
	large, err := r.largeUpdaters(ctx, search, files)
	if err != nil {
		return u, err
	}
	small, unlisted, err := r.smallUpdaters(ctx, search, files, life)
	if err != nil {
		return u, err
	}
	u.mayExist = unlisted || len(large)+len(small) > 0
	for _, candidate := range slices.Concat(large, small) {
		sweep, err := r.isSweep(ctx, life, candidate)
		if err != nil {
			return u, err
		}
		if sweep && !slices.Contains(u.sweeps, candidate.Commit) {
			u.sweeps = append(u.sweeps, candidate.Commit)
		}
	}
	slices.SortFunc(u.sweeps, func(a, b mvcc.Commit) int { return cmp.Compare(a.End, b.End) })
	r.updates[search] = u
	return u, nil
}

// hasLastingUpdates reports whether the updates of a commit stay in the table, and are not those of an undo.
func (r *Reader) hasLastingUpdates(selected selectedUpdates, c mvcc.Commit) bool {
	if r.isBeingUndone(c) {
		return selected == countSelected
	}
	if r.isCanceledByUndo(c) {
		return false
	}
	isUndo := r.history.Undos.Label(c).Undo != nil
	return !isUndo
}

// largeUpdaters returns the candidates that have notes.
func (r *Reader) largeUpdaters(ctx context.Context, search updateSearch, files fileSet) (list []updater, _ error) {
	const minRows = 0
	notes, err := r.history.Pages.Notable(ctx, r.at(search.last.Until), search.first.After, minRows)
	if pageapi.CodeOf(err) == pageapi.Invalid { // the node takes no notes, which smallUpdaters finds as a gap
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	for _, n := range notes.Transactions {
		u := updater{Commit: commitOf(n)}
		for _, f := range n.Files {
			if files[f.File] {
				u.rows += f.Updated
			}
		}
		if u.rows > 0 && r.hasLastingUpdates(search.selected, u.Commit) {
			list = append(list, u)
		}
	}
	slices.SortStableFunc(list, func(a, b updater) int { return cmp.Compare(b.rows, a.rows) })
	return list[:min(len(list), maxCandidates)], nil
}

// smallUpdaters returns the candidates of a small table: the first and the last updaters of each period. unlisted reports
// that there may be updaters which it has not looked at, because the table is large or the nodes' records have gaps.
func (r *Reader) smallUpdaters(ctx context.Context, search updateSearch, files fileSet, life []column) (list []updater, unlisted bool, _ error) {
	isUpdate := func(f pageapi.FileWrites) bool { return files[f.File] && f.Kinds&pageapi.Updates != 0 }
	for _, c := range life {
		if c.After >= c.Until {
			continue
		}
		// A summary in a single interval tells cheaply whether any small transaction updated the table.
		const intervals = 1
		rates, err := r.history.Pages.WriteRates(ctx, r.at(c.Until), c.After, intervals)
		if err != nil {
			return nil, false, err
		}
		unlisted = unlisted || len(rates.Gaps) > 0
		if !slices.ContainsFunc(rates.Series, func(s pageapi.WriteSeries) bool { return isUpdate(s.FileWrites) }) {
			continue
		}
		small, err := r.isSmall(ctx, c.period)
		if err != nil {
			return nil, false, err
		}
		if !small {
			unlisted = true
			continue
		}
		var ends []updater
		_, err = r.history.Pages.Writes(ctx, r.at(c.Until), c.After, func(w pageapi.CommitWrites) error {
			if commit := mvcc.Commit(w.Commit); slices.ContainsFunc(w.Files, isUpdate) && r.hasLastingUpdates(search.selected, commit) {
				ends = append(ends, updater{Commit: commit})
			}
			if len(ends) > 2*maxCandidates {
				ends = slices.Delete(ends, maxCandidates, maxCandidates+1)
			}
			return nil
		})
		if err != nil {
			return nil, false, err
		}
		list = append(list, ends...)
	}
	return list, unlisted, nil
}

// isSmall reports whether a table is small at either end of a period.
func (r *Reader) isSmall(ctx context.Context, p *period) (bool, error) {
	atStart, err := r.countRowsUpTo(ctx, p, p.After, smallTable)
	if err != nil {
		return false, err
	}
	atEnd, err := r.countRowsUpTo(ctx, p, p.Until, smallTable)
	return min(atStart, atEnd) < smallTable, err
}

// filesDuring returns the files of a table at the ends of each period, and after other DDL on it, such as VACUUM FULL.
func (r *Reader) filesDuring(ctx context.Context, life []column) (fileSet, error) {
	all := fileSet{}
	for _, c := range life {
		positions := []pg.LSN{c.After, c.Until}
		for _, n := range r.ddlNotes.Transactions {
			if c.After < n.End && n.End < c.Until && slices.Contains(n.Relations, c.table.Oid) {
				positions = append(positions, n.End)
			}
		}
		for _, lsn := range positions {
			files, err := r.filesAt(ctx, c.period, lsn)
			if err != nil {
				return nil, err
			}
			maps.Copy(all, files)
		}
	}
	return all, nil
}

// filesAt returns the readable files of a table and its partitions at a position of a period.
func (r *Reader) filesAt(ctx context.Context, p *period, lsn pg.LSN) (fileSet, error) {
	s, err := r.snapshot(ctx, position{p.database, lsn})
	if err != nil {
		return nil, err
	}
	root := s.Root(s.Relations[p.table.Oid])
	files := fileSet{}
	for _, relation := range s.Relations {
		if s.Root(relation) == root && relation.Kind != pageread.PartitionedTable && pageread.WhyUnreadable(relation) == "" {
			files[relation.File] = true
		}
	}
	return files, nil
}

package target

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/chunk"
	"everpage/pageapi"
	"everpage/redo"
	"everpage/wal/pg"
)

// removal is a DROP DATABASE or DROP TABLESPACE that committed: its files went before.
type removal struct {
	what  string
	start pg.LSN // at and below it all is there
}

// underWay are the removals that had begun at an LSN and had not committed there, the oldest first.
func (rs *Resolver) underWay(branch uint32, progress chunk.Progress, at pg.LSN) ([]removal, error) {
	marked := map[uint32]redo.Removal{}
	var out []removal
	err := rs.Store.MetaAll(branch, redo.MetaRemoval, progress.Readable, func(id [2]uint32, _ pg.LSN, value []byte) error {
		r, ok := redo.DecodeRemoval(value)
		switch {
		case !ok:
			return fmt.Errorf("could not decode removal record %v of lineage %d", id, branch)
		case id[0] == redo.RemovalMarked: // comes before the others
			marked[id[1]] = r
			return nil
		case r.XID == 0: // part of ALTER DATABASE … SET TABLESPACE
			return nil
		}
		x := removal{what: fmt.Sprintf("tablespace %d", id[1]), start: r.Start}
		if id[0] == redo.RemovalDatabase {
			x.what = fmt.Sprintf("database %d", id[1])
			if m, ok := marked[id[1]]; ok && m.Start < r.Start {
				x.what, x.start = fmt.Sprintf("database %q", m.Name), m.Start
			}
		}
		if x.start >= at {
			return nil
		}
		c, ok, err := rs.Store.CommitOfXID(branch, r.XID)
		if err == nil && ok && c.Commit && c.Start >= r.Start && c.End > at {
			out = append(out, x)
		}
		return err
	})
	slices.SortFunc(out, func(a, b removal) int { return cmp.Compare(a.start, b.start) })
	return out, err
}

// maxListed is how many commits a message lists.
const maxListed = 10

// beforeRemovals moves a target that lies within a DROP DATABASE or DROP TABLESPACE to before it, since "before the drop" means that the files are there. Commits of
// others in between are never left out without a word: then the caller has to choose. Stock PostgreSQL stops right before the commit, when the files are gone.
func (rs *Resolver) beforeRemovals(ctx context.Context, branch uint32, progress chunk.Progress, r *pageapi.Resolution, explicit bool) error {
	list, err := rs.underWay(branch, progress, r.LSN)
	if err != nil || len(list) == 0 {
		return rs.Coded(err)
	}
	first := list[0]
	if explicit {
		r.Note = strings.TrimSuffix(fmt.Sprintf("%s was being dropped at %s, and its files were already removed; use --lsn %s for the state just before the drop; %s", first.what, r.LSN, first.start, r.Note), "; ")
		return nil
	}
	var between []string
	count := 0
	err = rs.Store.Commits(ctx, branch, first.start, func(c chunk.Commit) error { // the newest first
		if c.End <= r.LSN && c.Commit {
			if count++; count <= maxListed {
				between = append(between, fmt.Sprintf("transaction %d at %s", c.XID, c.Time.Time().Format(timeLayout)))
			}
		}
		return nil
	})
	if err != nil {
		return rs.Coded(err)
	}
	if count > 0 {
		slices.Reverse(between)
		if count > maxListed {
			between = append([]string{fmt.Sprintf("%d earlier transactions", count-maxListed)}, between...)
		}
		return pageapi.Errorf(pageapi.Invalid, "%s was being dropped at the target, and other transactions committed during the drop: "+
			"use --lsn %s to get its files but not %s; or --lsn %s to get those transactions but not the files",
			first.what, first.start, strings.Join(between, ", "), r.LSN)
	}
	r.Note = strings.TrimSuffix(fmt.Sprintf("this is just before %s was dropped; %s", first.what, r.Note), "; ")
	r.LSN = first.start
	return nil
}

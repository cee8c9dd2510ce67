package storecopy

// This file decides whether the original continues the copy. If it does not, the copy may be the only good backup, and
// nothing is written there.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/wal/pg"
)

// stampOf returns the stamp of a root itself, which is zero if there is none.
func stampOf(root *backup.StoredRoot) backup.Stamp {
	if root == nil || len(root.Stamps) == 0 {
		return backup.Stamp{}
	}
	return root.Stamps[len(root.Stamps)-1]
}

func (u *update) checkDescent(ctx context.Context, original, copied *survey) error {
	if copied.claim.Number == 0 {
		return nil
	}
	if copied.claim.ID == original.claim.ID && copied.claim.Time.Equal(original.claim.Time) {
		return u.refuse("is the store that is being copied")
	}
	wroteCopy := func(s backup.Stamp) bool { return s.Cluster == copied.cluster() }
	if original.cluster() != copied.cluster() && !slices.ContainsFunc(original.roots[top].Stamps, wroteCopy) {
		return u.refuse(fmt.Sprintf("is the copy of another cluster, with the id %s", copied.cluster()))
	}
	for _, dir := range copied.dirs() {
		if !copied.roots[dir].IsCopy() {
			return u.refuse("has a root that a cluster wrote")
		}
		if lack := lacking(dir, original, copied); lack != "" {
			return fmt.Errorf("%w: for %s, the copy in %s has %s, which %s lacks; if the nodes still have that, run \"everpage backup now\" and try again; "+
				"otherwise keep this copy, and copy to an empty location", ErrRefused, describe(dir), u.To, lack, u.From)
		}
	}
	for _, dir := range original.dirs() {
		for _, id := range original.roots[dir].Archives() {
			c := archive.Comparison{
				Original: store.Below(u.from.plain, dir), InOriginal: original.objects.archive(dir, id),
				Copy: store.Below(u.to.plain, dir), InCopy: copied.objects.archive(dir, id), Dir: u.Dir,
			}
			err := c.Run(ctx)
			if errors.Is(err, archive.ErrDiverged) {
				return u.refuse(fmt.Sprintf("has another history of %s (%v)", describe(dir), err))
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// lacking describes something of a source that the original should have, because the copy has it. It returns "" if there
// is nothing. A cluster drops sources, lineages and branches on purpose. A successor, which was recovered from its backup,
// may instead have lost them.
func lacking(dir string, original, copied *survey) string {
	next, last := original.roots[dir], copied.roots[dir]
	if next == nil {
		_, listed := original.listed(dir)
		if copied.isPurging(dir) || original.isPurging(dir) || (!listed && (last.Removed || original.cluster() == copied.cluster())) {
			return ""
		}
		return "a backup"
	}
	if !descends(next, last) {
		return "the state of " + last.Written.UTC().Format(time.RFC3339)
	}
	successor := stampOf(last).Cluster != "" && stampOf(next).Cluster != stampOf(last).Cluster
	for _, l := range last.Lines {
		i := slices.IndexFunc(next.Lines, func(n backup.BranchRecord) bool { return n.Branch == l.Branch })
		retained := (i < 0 && successor) || (i >= 0 && isRetained(next.Lines[i]))
		if end := last.LayersEnd(l.Branch); isRetained(l) && retained && next.LayersEnd(l.Branch) < end {
			return fmt.Sprintf("lineage %d up to %s", l.Branch, end)
		}
	}
	for _, b := range last.Named {
		if end := last.LayersEnd(b.Branch); successor && next.LayersEnd(b.Branch) < end {
			return fmt.Sprintf("the branch with lineage %d up to %s", b.Branch, end)
		}
	}
	if !next.Complete() {
		return ""
	}
	id := next.SystemOf(next.Main).ID
	archived, held := original.objects.archive(dir, id), copied.objects.archive(dir, id)
	for _, tli := range held.Timelines() {
		if end := held.Last(tli); continuesMain(next, tli) && archived.Last(tli) < end {
			return fmt.Sprintf("the WAL of timeline %d up to %s", tli, end)
		}
	}
	return ""
}

func isRetained(l backup.BranchRecord) bool { return !l.Deleted && !l.Expired }

// continuesMain reports whether a recovery would append a timeline's WAL to the main lineage.
func continuesMain(root *backup.StoredRoot, tli pg.TimelineID) bool {
	newest := true
	for _, l := range root.Lines {
		if l.Branch == root.Main && l.Timeline == tli {
			return true
		}
		if root.SystemOf(l.Branch).ID == root.SystemOf(root.Main).ID && (l.Timeline >= tli || slices.Contains(l.ExpiredTimelines, tli)) {
			newest = false
		}
	}
	return newest
}

// rememberedWriters is how many writers the stamps of a root name, once the cluster has begun to forget the oldest.
const rememberedWriters = 100

// descends reports whether the writer of the next root knew the last one. The stamps say so, unless the last root
// predates cluster format 10 or its writer is forgotten. The times have to serve then.
func descends(next, last *backup.StoredRoot) bool {
	stamp := stampOf(last)
	i := slices.IndexFunc(next.Stamps, func(s backup.Stamp) bool { return s.Writer == stamp.Writer })
	switch {
	case stamp.Writer != "" && i >= 0:
		return next.Stamps[i].Serial >= stamp.Serial
	case stamp.Writer != "" && (len(next.Stamps) < rememberedWriters || stampOf(next).Cluster != stamp.Cluster):
		return false
	}
	return !next.Written.Before(last.Written)
}

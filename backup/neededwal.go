package backup

import (
	"context"
	"slices"
	"time"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file decides which archived WAL is still needed. It goes by the newest root, because a recovery knows nothing
// newer, and by the recent ones.

// walFrom returns the LSN, by lineage, at which a recovery from the root would start reading WAL.
func (r *Root) walFrom() map[uint32]pg.LSN {
	from := map[uint32]pg.LSN{}
	for _, b := range r.Branches {
		for _, have := range b.Manifests {
			if have.Shard == placement.Metadata {
				from[b.Branch] = have.LSN
			}
		}
	}
	for _, l := range r.Lines { // what forked off and is not whole is made anew out of WAL, from there on
		if at, ok := from[l.Branch]; r.wholeManifests(l.Branch) == nil && l.Parent != 0 && (!ok || l.Fork < at) {
			from[l.Branch] = l.Fork
		}
	}
	return from
}

// expiredWAL lists the WAL objects of a history that were written before a time, and that neither a recovery nor the
// retention policy needs.
func (inv *Inventory) expiredWAL(ctx context.Context, s store.Store, w WAL, before time.Time) ([]store.Info, error) {
	kept := ^pg.LSN(0)
	if w.Keep > 0 {
		var err error
		kept, err = archive.KeptFrom(ctx, s, w.ID, w.Keep)
		if err != nil {
			return nil, err
		}
	}
	needs := []func(pg.TimelineID) pg.LSN{inv.neededWAL(w)}
	for _, recent := range inv.recent {
		needs = append(needs, recent.neededWAL(w))
	}
	return archive.Before(ctx, s, w.ID, func(tli pg.TimelineID) pg.LSN {
		from := kept
		for _, needed := range needs {
			from = min(from, needed(tli))
		}
		return from
	}, before)
}

// hasExpired reports whether garbage collection would delete the WAL of a gap anyway, or would have while its history
// was attached. A store that was set back has such a gap, after the expired WAL that came back. Absent WAL has no date,
// so a policy that keeps WAL may always need it.
func (inv *Inventory) hasExpired(w WAL, gap archive.Gap) bool {
	needed := inv.neededWAL(w)(gap.Timeline)
	if inv.root != nil && len(w.Branches) > 1 && !slices.Contains(w.Branches, inv.root.Main) {
		formerly := inv.neededByTimeline(w, slices.Max(w.Branches), ^pg.LSN(0))
		needed = max(needed, formerly[gap.Timeline])
	}
	return w.Keep == 0 && gap.End <= w.ID.SegmentSize.Floor(max(needed, 1)-1)
}

// neededWAL returns a function that tells from which LSN the WAL of each timeline is needed.
func (inv *Inventory) neededWAL(w WAL) func(pg.TimelineID) pg.LSN {
	if inv.root == nil || !slices.Contains(w.Branches, inv.root.Main) {
		from := inv.neededByAll(w)
		return func(pg.TimelineID) pg.LSN { return from }
	}
	needed := inv.neededByTimeline(w, inv.root.Main, w.From)
	return func(tli pg.TimelineID) pg.LSN { return needed[tli] }
}

// neededByTimeline returns the LSN from which each timeline of a history is needed. main is the lineage that continues
// the history, and needs its WAL at least from mainFrom on.
//
// A lineage needs its own timeline from the end of its layers. One that has ended needs nothing else, so it does not
// retain the WAL of its successors. Main, and a lineage that a recovery must replay from its fork, may also read the
// timelines of their ancestors. An expired lineage needs no WAL. A timeline that the root does not know is needed whole.
func (inv *Inventory) neededByTimeline(w WAL, main uint32, mainFrom pg.LSN) map[pg.TimelineID]pg.LSN {
	root := inv.root
	needed := map[pg.TimelineID]pg.LSN{}
	need := func(tli pg.TimelineID, from pg.LSN) {
		if have, ok := needed[tli]; !ok || from < have {
			needed[tli] = from
		}
	}
	inLayers := map[uint32]bool{}
	for _, l := range root.Lines { // parents come first
		if !slices.Contains(w.Branches, l.Branch) {
			continue
		}
		for _, tli := range l.ExpiredTimelines {
			if tli < root.record(main).Timeline { // a failover that the root lacks may have reused a higher one
				need(tli, ^pg.LSN(0))
			}
		}
		from := inv.WALFrom[l.Branch]
		whole := slices.ContainsFunc(root.Branches, func(b BranchRoot) bool { return b.Branch == l.Branch && b.whole(root.Shards) })
		hasFork := l.Parent == 0 || (inLayers[l.Parent] && inv.WALFrom[l.Parent] >= l.Fork)
		inLayers[l.Branch] = whole && hasFork
		if !inLayers[l.Branch] {
			from = l.Fork
		}
		switch {
		case l.Branch == main:
			from = min(from, mainFrom)
		case l.Expired && (inLayers[l.Branch] || !root.hasChild(l.Branch)):
			need(l.Timeline, ^pg.LSN(0))
			continue
		case root.replayedFrom(l, from):
			continue
		case inLayers[l.Branch]:
			need(l.Timeline, from)
			continue
		}
		need(l.Timeline, from)
		segment := w.ID.SegmentSize.Floor(max(from, 1) - 1)
		for line := l; line.Parent != 0 && segment < line.Fork; {
			line = root.record(line.Parent)
			need(line.Timeline, from)
		}
	}
	return needed
}

func (r *Root) hasChild(branch uint32) bool {
	return slices.ContainsFunc(r.Lines, func(l BranchRecord) bool { return l.Parent == branch })
}

// replayedFrom reports whether a repair has given a lineage's WAL after an LSN to a child on the same timeline.
func (r *Root) replayedFrom(l BranchRecord, from pg.LSN) bool {
	return slices.ContainsFunc(r.Lines, func(child BranchRecord) bool {
		return child.Parent == l.Branch && child.Timeline == l.Timeline && child.Fork <= from
	})
}

// neededByAll returns the oldest LSN that any lineage of a history needs. It applies to older histories, which stay as
// they are, and to roots that do not describe their lineages.
func (inv *Inventory) neededByAll(w WAL) pg.LSN {
	from := w.From
	rooted := false
	for _, b := range w.Branches {
		if at, ok := inv.WALFrom[b]; ok {
			from = min(from, at)
			rooted = true
		}
	}
	if !rooted {
		return 0
	}
	return from
}

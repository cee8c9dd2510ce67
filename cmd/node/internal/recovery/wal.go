package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file copies archived WAL into the spools.

// defaultJobs is how many segments are downloaded concurrently.
const defaultJobs = 4

// archiveOf returns the archive of a history, as findReach has listed it.
func (n *source) archiveOf(id archive.ID) *archive.Download {
	for _, d := range n.archives {
		if d.Inventory.ID == id {
			return d
		}
	}
	inv := archive.NewInventory(id, slices.Sorted(maps.Keys(n.contents.Objects)))
	d := &archive.Download{Store: n.Objects, Inventory: inv, Dir: n.Pack, Jobs: defaultJobs}
	if n.task != nil {
		d.Jobs = cmp.Or(n.task.Jobs, defaultJobs)
	}
	n.archives = append(n.archives, d)
	return d
}

func isStoreError(err error) bool {
	_, ok := errors.AsType[*store.Error](err)
	return ok
}

func historyOf(l backup.BranchRecord) (wal.History, error) {
	return follow.HistoryOf(&fsm.Branch{Number: l.Branch, Timeline: l.Timeline, History: l.History})
}

// expectedEnd returns the LSN beyond which a timeline's archived WAL does not count. An interrupted "backup copy" leaves
// such WAL, possibly after a gap. A cluster that takes the store over cannot ignore it.
func (n *source) expectedEnd(root *backup.Root, id archive.ID, tli pg.TimelineID) pg.LSN {
	if n.readOnly {
		return root.CopiedEnd(id, tli)
	}
	return ^pg.LSN(0)
}

// addArchivedTimelines adds a lineage to the root for each failover that the archive shows, but that the root predates.
func (n *source) addArchivedTimelines(ctx context.Context, root *backup.Root) error {
	id := root.SystemOf(root.Main).ID
	archived := n.archiveOf(id)
	if root.Main == 0 {
		return nil
	}
	for _, b := range root.Named {
		n.nextBranch = max(n.nextBranch, b.Branch+1)
	}
	for _, tli := range archived.Inventory.Timelines() {
		root.NextTimeline = max(root.NextTimeline, tli+1)
		lines := slices.DeleteFunc(slices.Clone(root.Lines), func(l backup.BranchRecord) bool { return root.SystemOf(l.Branch).ID != id })
		first, hasWAL := archived.Inventory.First(tli)
		hasWAL = hasWAL && n.expectedEnd(root, id, tli) != 0
		if !hasWAL || len(lines) == 0 || slices.ContainsFunc(lines, func(l backup.BranchRecord) bool { return l.Timeline >= tli }) {
			continue
		}
		history, err := archive.CheckHistory(ctx, n.Objects, id, tli)
		if err != nil && !store.IsDamage(err) {
			return err
		}
		l, ok := forkOf(lines, history)
		if !ok || first != id.SegmentSize.Floor(l.Fork) || l.Fork < root.Horizons[l.Parent] {
			text := fmt.Sprintf("the archived WAL of timeline %d is left out, because it continues no known lineage", tli)
			if err != nil {
				text += ": " + err.Error()
			}
			n.lose(objectstore.Loss{Branch: root.Main, Text: text})
			continue
		}
		l.Branch = max(n.nextBranch, n.Cluster.State().NextBranch)
		n.nextBranch = l.Branch + 1
		root.Lines = append(slices.Clone(root.Lines), l)
		root.Main = l.Branch
		n.Log.Info("the archive has a newer timeline than the root", "timeline", tli, "branch", l.Branch, "from", l.Fork)
	}
	return nil
}

// forkOf describes the lineage of a timeline that continues one of lines, without a number.
func forkOf(lines []backup.BranchRecord, history wal.History) (_ backup.BranchRecord, ok bool) {
	if len(history.Parents) == 0 {
		return backup.BranchRecord{}, false
	}
	left := history.Parents[len(history.Parents)-1]
	for _, parent := range slices.Backward(lines) {
		if parent.Timeline == left.Timeline && left.Switch >= max(parent.Start, parent.Fork) {
			return backup.BranchRecord{Parent: parent.Branch, Fork: left.Switch, Timeline: history.Timeline, History: history.Format(), Start: parent.Start}, true
		}
	}
	return backup.BranchRecord{}, false
}

// recoverWAL fills the spool of a lineage from the end of its metadata, which is 0 if it has none, up to the first gap. It
// returns the end of the last complete record.
func (n *source) recoverWAL(ctx context.Context, root *backup.Root, l backup.BranchRecord, metadata pg.LSN, main bool) (_ pg.LSN, err error) {
	if l.Expired && !main { // its WAL was deleted on purpose
		return metadata, nil
	}
	system := root.SystemOf(l.Branch)
	size := system.SegmentSize
	archived := n.archiveOf(system.ID)
	history, err := historyOf(l)
	if err != nil {
		return 0, err
	}
	resume := max(metadata, l.Fork, l.Begin)
	begins := resume == max(l.Fork, l.Begin) // nothing of its own timeline was relied on
	from := size.Floor(resume)
	if from == resume && !begins && !n.temporary {
		// The previous segment has the last page, which is compared with the primary's. Nothing else needs it.
		end, err := archived.Copy(ctx, history, size.Floor(resume-1), resume, func(pg.LSN, []byte) error { return nil })
		if err != nil {
			return 0, err
		}
		if end == resume {
			from = size.Floor(resume - 1)
		}
	}
	if err := follow.MarkCopy(n.Dir, l.Branch, max(metadata, l.Fork)); err != nil {
		return 0, err
	}
	spool, err := wal.OpenSpool(wal.SpoolOptions{
		Dir: follow.SpoolDir(n.Spool, system.Place), SegmentSize: size, Major: system.Major, SystemID: system.SystemID, History: history,
		Reserve: n.SpoolReserve,
	})
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, spool.Close()) }()
	limit := ownLimit(root, l)
	if limit <= resume {
		return resume, nil
	}
	var end pg.LSN
	if n.task != nil && main && metadata != 0 && limit == ^pg.LSN(0) {
		end, err = n.replayMain(ctx, root, l, from, spool)
	} else {
		end, err = archived.Copy(ctx, history, from, ^pg.LSN(0), spool.Append)
	}
	if errors.Is(err, errGoalReached) {
		n.task.Stopped = l.Branch
		return spool.Durable(), nil
	}
	if err != nil {
		return 0, err
	}
	if end, err = copyToForks(ctx, archived, root, l, end, spool); err != nil {
		return 0, err
	}
	last, cause := archived.Beyond(l.Timeline, end)
	if root.IsCopy() {
		copied := root.CopiedEnd(system.ID, l.Timeline)
		last = min(max(last, copied), n.expectedEnd(root, system.ID, l.Timeline)) // a copy knows if its last object is missing
	}
	text := fmt.Sprintf("WAL is missing on timeline %d from %s on, because %s", l.Timeline, end, cause)
	reached := max(end, resume)
	switch {
	case last > reached && limit > reached:
		// The last segment may end within a record, so any record in it proves that the gap is closed.
		n.lose(objectstore.Loss{Branch: l.Branch, Until: max(reached, size.Floor(last-1)) + 1, Text: fmt.Sprintf("%s; the archive reaches %s", text, last)})
	case end < resume && main && !begins:
		n.lose(objectstore.Loss{Branch: l.Branch, Until: resume + 1, Text: fmt.Sprintf("%s; any commits after %s are lost", text, resume)})
	default:
		return spool.Sync()
	}
	n.stranded = append(n.stranded, objectstore.StrandedWAL{Branch: l.Branch, Gap: end, Reached: reached})
	return spool.Sync()
}

// ownLimit returns the LSN after which a repair has given the WAL of a lineage to a child on the same timeline.
func ownLimit(root *backup.Root, l backup.BranchRecord) pg.LSN {
	for _, child := range root.Lines {
		if child.Parent == l.Branch && child.Timeline == l.Timeline {
			return child.Fork
		}
	}
	return ^pg.LSN(0)
}

// copyToForks extends a lineage's WAL from the first segments of its children, which begin with a copy of it.
func copyToForks(ctx context.Context, archived *archive.Download, root *backup.Root, l backup.BranchRecord, end pg.LSN, spool *wal.Spool) (pg.LSN, error) {
	for _, child := range root.Lines {
		if child.Parent != l.Branch || child.Fork <= end || child.Begin != 0 {
			continue
		}
		history, err := historyOf(child)
		if err != nil {
			return 0, err
		}
		if end, err = archived.Copy(ctx, history, end, child.Fork, spool.Append); err != nil {
			return 0, err
		}
	}
	return end, nil
}

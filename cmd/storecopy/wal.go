package storecopy

// This file decides which WAL is copied, and whether enough of it has arrived. All archived WAL of a root's histories is
// copied, but only the WAL after the layers must be there: the cluster may collect the rest at any time.

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/wal"
	"everpage/wal/pg"
)

// errGap is the fault of WAL at which a recovery would stop early.
var errGap = errors.New("WAL is missing")

const gapRemedy = `if the cluster was recovered with that gap, "everpage verify" with the recovered node as --server says how to accept the loss`

func walNeed(dir string, id archive.ID, name string) *need {
	return &need{dir: dir, name: name, role: holdsWAL, archive: id, parts: []backup.Layer{{Object: dir + name}}}
}

// walNeeds lists the WAL objects of a source in the order of the WAL.
func walNeeds(dir string, original, copied *survey) []*need {
	var needs []*need
	last := copied.roots[dir]
	for _, id := range original.roots[dir].Archives() {
		for _, e := range original.objects.archive(dir, id).Entries() {
			if e.End != 0 && e.Begin >= original.roots[dir].CopiedEnd(id, e.Timeline) { // the original is a copy with an unfinished update
				continue
			}
			n := walNeed(dir, id, e.Name)
			n.segment = e.Segment
			n.trusted = last != nil && e.End != 0 && e.End <= last.CopiedEnd(id, e.Timeline)
			needs = append(needs, n)
		}
	}
	return needs
}

// walEnds returns how far each timeline of a source is archived.
func (s *survey) walEnds(dir string) []backup.CopiedWAL {
	root := s.roots[dir]
	if root.IsCopy() {
		return root.Copied
	}
	var ends []backup.CopiedWAL
	for _, id := range root.Archives() {
		inv := s.objects.archive(dir, id)
		for _, tli := range inv.Timelines() {
			if end := inv.Last(tli); end != 0 {
				ends = append(ends, backup.CopiedWAL{Archive: id, Timeline: tli, End: end})
			}
		}
	}
	return ends
}

// noteGaps notes a fault wherever a recovery from the objects that are held would stop before the end of the original's
// WAL. That blocks no root: newer layers only make a recovery need less WAL.
func (u *update) noteGaps(original *survey, held listing) error {
	for _, dir := range original.dirs() {
		root := original.roots[dir]
		if !root.Complete() {
			continue
		}
		for _, id := range root.Archives() {
			archived, arrived := original.objects.archive(dir, id), held.archive(dir, id)
			replays, err := replaysOf(root, archived)
			if err != nil {
				return err
			}
			for _, r := range replays {
				if end := arrived.End(r.history, id.SegmentSize.Floor(r.from)); end < r.to {
					segment := wal.Segment{Timeline: r.history.Timeline, Number: id.SegmentSize.Number(end)}
					u.note(fmt.Errorf("%s: %w from %s on, in segment %s", describe(dir), errGap, end, segment.Name(id.SegmentSize)), false)
				}
			}
		}
	}
	return nil
}

// gapsInKeptWAL describes the gaps in the WAL that the original retains for other readers than a recovery. They are only
// warnings, since no repair may be possible until they expire.
func gapsInKeptWAL(original *survey) []string {
	var warnings []string
	for _, dir := range original.dirs() {
		root := original.roots[dir]
		if root.Keep.WAL == 0 {
			continue
		}
		for _, id := range root.Archives() {
			archived := original.objects.archive(dir, id)
			for _, tli := range archived.Timelines() {
				first, _ := archived.First(tli)
				for _, gap := range archived.Gaps(tli, first) {
					warnings = append(warnings, fmt.Sprintf("%s: the original lacks the WAL of %s, which no recovery needs", describe(dir), gap))
				}
			}
		}
	}
	return warnings
}

// replay is WAL that a recovery reads.
type replay struct {
	history  wal.History
	from, to pg.LSN
}

// replaysOf lists what a recovery reads of an archive:
//
//   - For the newest lineage on each timeline, the WAL after its layers, or after its fork if it has none. Main also needs
//     the segment in which its layers end.
//   - All WAL of a failover that the root does not know yet.
func replaysOf(root *backup.StoredRoot, archived *archive.Inventory) ([]replay, error) {
	endOf := archived.Last
	if root.IsCopy() {
		endOf = func(tli pg.TimelineID) pg.LSN { return root.CopiedEnd(archived.ID, tli) }
	}
	replays := map[pg.TimelineID]replay{}
	for _, tli := range archived.Timelines() {
		if first, ok := archived.First(tli); ok && continuesMain(root, tli) {
			replays[tli] = replay{wal.History{Timeline: tli}, first, endOf(tli)}
		}
	}
	for _, l := range root.Lines { // parents come first
		if root.SystemOf(l.Branch).ID != archived.ID {
			continue
		}
		delete(replays, l.Timeline)
		layers := root.LayersEnd(l.Branch)
		if !isRetained(l) || (layers == 0 && l.Parent == 0) {
			continue
		}
		r := replay{wal.History{Timeline: l.Timeline}, max(layers, l.Fork, l.Begin), endOf(l.Timeline)}
		if len(l.History) > 0 {
			var err error
			r.history, err = wal.ParseHistory(l.Timeline, l.History)
			if err != nil {
				return nil, fmt.Errorf("lineage %d: %w", l.Branch, err)
			}
		}
		if r.to > r.from || (l.Branch == root.Main && layers > max(l.Fork, l.Begin)) {
			r.to = max(r.to, r.from)
			replays[l.Timeline] = r
		}
	}
	return slices.Collect(maps.Values(replays)), nil
}

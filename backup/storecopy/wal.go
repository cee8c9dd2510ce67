package storecopy

// This file decides which WAL is copied: all archived WAL of a root's histories. Only what a recovery replays must be
// there, since the cluster may collect the rest at any time.

import (
	"fmt"

	"everpage/backup"
	"everpage/backup/archive"
)

const gapRemedy = `if the cluster was recovered with that gap, "everpage verify" with the recovered node as --server says how to accept the loss`

func walNeed(dir string, id archive.ID, name string) *need {
	return &need{dir: dir, name: name, isWAL: true, archive: id, parts: []backup.Layer{{Object: dir + name}}}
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

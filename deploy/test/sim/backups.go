package sim

// This file shows scripts how far the object store has a source's pages and WAL.

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"everpage/deploy/test/sim/simpg"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// backupServiceOn is like backupService, but asks one node.
func (s *source) backupServiceOn(m *machine, run func(context.Context, pb.BackupServiceClient) error) error {
	return s.backupServiceWithin(commandTimeout, []*machine{m}, run)
}

// checkBackup requires that "everpage verify" passes on a node.
func (w *world) checkBackup(a *arguments) {
	s := a.source()
	w.must(s.backupServiceOn(a.machine(), s.verify))
}

func (s *source) listBackups(m *machine) (list *pb.BackupsResponse) {
	s.w.must(s.backupServiceOn(m, func(ctx context.Context, service pb.BackupServiceClient) (err error) {
		list, err = service.Backups(ctx, &pb.BackupsRequest{})
		return err
	}))
	return list
}

// printBackups prints whether the newest lineage's layers and the archive reach the primary's last commit. With the flag
// "end", they must reach the end of its WAL. Only the leader reports on the archive.
func (w *world) printBackups(a *arguments) []string {
	s := a.source()
	goal := s.primary().Last().LSN
	if a.flag("end") {
		goal = s.primary().End()
	}
	progress := func(reached uint64, failure string) string {
		text := "current"
		if reached < uint64(goal) {
			text = "behind"
		}
		if failure != "" {
			text += " and failing"
		}
		return text
	}
	m := a.machine()
	list := s.listBackups(m)
	if len(list.Branches) == 0 {
		return []string{"backups: none"}
	}
	line := "backups: layers " + progress(list.Branches[len(list.Branches)-1].NewestLsn, list.Error)
	if archive := list.Archive; archive != nil && m == w.leader() {
		line += fmt.Sprintf(", archive %s, %d gaps", progress(archive.EndLsn, archive.Error), len(archive.Gaps))
		if archive.LagBytes > 0 && archive.EndLsn < uint64(goal) {
			line += ", lag reported"
		}
	}
	return []string{line}
}

func (w *world) printRetention(a *arguments) []string {
	return []string{"retention: " + a.source().listBackups(w.leader()).Retention}
}

// archivedSegments returns the names of the segments that the object store has, whole or in part, in ascending order.
func (w *world) archivedSegments() []string {
	const nameLength = 24
	var segments []string
	for _, object := range w.objectNames("wal/") {
		if name := path.Base(object); len(name) >= nameLength {
			segments = append(segments, name[:nameLength])
		}
	}
	slices.Sort(segments)
	return slices.Compact(segments)
}

// printArchive prints the archived segments of the only source relative to the last one of its primary. Their names
// depend on the minor release of PostgreSQL that recorded the WAL.
func (w *world) printArchive(a *arguments) []string {
	primary := a.source().primary()
	line := "archive:"
	for _, name := range w.archivedSegments() {
		after, err := primary.SegmentsAfter(name)
		w.must(err)
		line += fmt.Sprintf(" last%+d", -after)
	}
	return []string{line}
}

// checkHold requires that the hold slot keeps all WAL that the archive lacks.
func (w *world) checkHold(a *arguments) {
	s := a.source()
	slots := s.primary().Slots()
	archived := s.listBackups(w.leader()).Archive.GetEndLsn()
	holds := func(slot simpg.Slot) bool {
		return strings.HasSuffix(slot.Name, "_hold") && !slot.Lost && slot.Restart != 0 && uint64(slot.Restart) <= archived
	}
	if !slices.ContainsFunc(slots, holds) {
		w.failf("the archive ends at %X, but the primary has the slots %+v", archived, slots)
	}
}

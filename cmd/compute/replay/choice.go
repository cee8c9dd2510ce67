package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file chooses the timeline. The newest need not be production's: a test restore that was promoted with archiving on
// leaves one too. Unless the user or the primary decides, the choice is made only where no commit speaks against it.
//
//	T1 ──a──b──┐           A failover: T2 has all commits.
//	           └──c── T2
//
//	T1 ──a──b──┬──d── T1   A test restore, or a recovery of production to an earlier time. The timelines compete, unless
//	           └──c── T2   one of them was backed up after the other's last commit.

// tip is a timeline with which a replay could end.
type tip struct {
	wal.History
	end        Position  // its commits and backups end here or earlier
	lastCommit time.Time // of those that no descendant has; zero if none was found
	searched   bool      // the search found the last of those, or that there is none
}

// chooseTimeline returns a history that at least one of the backups precedes.
func (s *Standby) chooseTimeline(ctx context.Context, backups []Outline) (wal.History, error) {
	h, err := s.findTimeline(ctx, backups)
	if err != nil {
		return wal.History{}, err
	}
	if slices.ContainsFunc(backups, func(b Outline) bool { return b.precedes(h) }) {
		return h, nil
	}
	whose := fmt.Sprintf("timeline %d", h.Timeline)
	if s.archive.primary != nil {
		whose = "the primary's " + whose
	}
	b := backups[len(backups)-1]
	return wal.History{}, fmt.Errorf("%s does not descend from backup %s, which is on timeline %d", whose, b.Name, b.End.Timeline)
}

func (s *Standby) findTimeline(ctx context.Context, backups []Outline) (wal.History, error) {
	if s.archive.primary != nil {
		return s.primaryTimeline(ctx)
	}
	if tli := s.options.Timeline; tli != 0 {
		h, err := s.historyOrRoot(ctx, tli, backups)
		if err != nil {
			return wal.History{}, fmt.Errorf("could not read the history of timeline %d: %w", tli, err)
		}
		return h, nil
	}
	histories, err := s.listTimelines(ctx, backups)
	if err != nil {
		return wal.History{}, err
	}
	tips, err := s.findTips(ctx, histories, backups)
	if err != nil {
		return wal.History{}, err
	}
	left := contenders(tips, backups)
	chosen := left[len(left)-1]
	differs := func(t tip) bool {
		to := s.options.To.LSN
		return to == 0 || t.TimelineAt(to-1) != chosen.TimelineAt(to-1)
	}
	if slices.ContainsFunc(left[:len(left)-1], differs) {
		return wal.History{}, competitionError(left)
	}
	for _, t := range tips {
		if t.Timeline != chosen.Timeline {
			s.note("ignoring %s; if it is production's, specify --timeline %d", t, t.Timeline)
		}
	}
	return chosen.History, nil
}

// primaryTimeline refuses an archive in which another server has used the number of one of the primary's timelines.
func (s *Standby) primaryTimeline(ctx context.Context) (wal.History, error) {
	p := s.archive.primary
	if p.systemID != s.archive.system.ID {
		return wal.History{}, fmt.Errorf("the primary is a different database system: its system identifier is %d, but the backup's is %d",
			p.systemID, s.archive.system.ID)
	}
	sameFork := func(a, b wal.HistoryEntry) bool { return a.Timeline == b.Timeline && a.Switch == b.Switch }
	for _, e := range append(slices.Clone(p.history.Parents), wal.HistoryEntry{Timeline: p.history.Timeline}) {
		own, _ := p.historyOf(e.Timeline)
		archived, _, err := s.archive.history(ctx, e.Timeline)
		if err != nil {
			return wal.History{}, err
		}
		if !slices.EqualFunc(own.Parents, archived.Parents, sameFork) {
			return wal.History{}, fmt.Errorf("timeline %d of the archive is not the primary's: their history files differ", e.Timeline)
		}
	}
	return p.history, nil
}

// historyOrRoot lets a backup's own timeline lack its history file. That is so if archiving began after a failover, and
// then PostgreSQL assumes that it has no parents, too.
func (s *Standby) historyOrRoot(ctx context.Context, tli pg.TimelineID, backups []Outline) (wal.History, error) {
	h, _, err := s.archive.history(ctx, tli)
	if errors.Is(err, restorecmd.ErrMissing) && slices.ContainsFunc(backups, func(b Outline) bool { return b.End.Timeline == tli }) {
		return wal.History{Timeline: tli}, nil
	}
	return h, err
}

// listTimelines returns the histories that some backup precedes, oldest first. Like PostgreSQL, it looks for newer
// timelines up to the first that has no history file.
func (s *Standby) listTimelines(ctx context.Context, backups []Outline) ([]wal.History, error) {
	byTimeline := func(a, b Outline) int { return cmp.Compare(a.End.Timeline, b.End.Timeline) }
	known := slices.MaxFunc(backups, byTimeline).End.Timeline
	var list []wal.History
	for tli := slices.MinFunc(backups, byTimeline).End.Timeline; ; tli++ {
		h, err := s.historyOrRoot(ctx, tli, backups)
		switch {
		case errors.Is(err, restorecmd.ErrMissing) && tli > known:
			s.archive.probed = tli - 1
			if len(list) == 0 {
				return nil, errors.New("the backup is on no timeline of the archive: their history files contradict it")
			}
			return list, nil
		case errors.Is(err, restorecmd.ErrMissing):
		case err != nil:
			return nil, err
		case slices.ContainsFunc(backups, func(b Outline) bool { return b.precedes(h) }):
			list = append(list, h)
		default:
			s.note("ignoring timeline %d, which does not descend from the backup", tli)
		}
	}
}

// findTips returns the timelines without descendants, and those that had a commit or a backup after their last fork.
// The ends of the former are searched only if there is a choice.
func (s *Standby) findTips(ctx context.Context, histories []wal.History, backups []Outline) ([]tip, error) {
	var tips []tip
	var leaves []int
	for _, h := range histories {
		fork := lastFork(h.Timeline, histories)
		if fork == 0 {
			leaves = append(leaves, len(tips))
			tips = append(tips, tip{History: h})
			continue
		}
		t, err := s.searchTip(ctx, h, fork, backups)
		if err != nil {
			return nil, err
		}
		if t.end.LSN > fork {
			tips = append(tips, t)
		}
	}
	if len(tips) == 1 {
		return tips, nil
	}
	for _, i := range leaves {
		h := tips[i].History
		begin, _, _ := h.Range(h.Timeline)
		t, err := s.searchTip(ctx, h, begin, backups)
		if err != nil {
			return nil, err
		}
		tips[i] = t
	}
	return tips, nil
}

// lastFork returns the latest point at which another timeline leaves a timeline, or 0.
func lastFork(tli pg.TimelineID, histories []wal.History) (last pg.LSN) {
	for _, h := range histories {
		if at, _, ok := h.SwitchFrom(tli); ok {
			last = max(last, at)
		}
	}
	return last
}

// searchTip looks at the WAL of a history's own timeline after an LSN.
func (s *Standby) searchTip(ctx context.Context, h wal.History, after pg.LSN, backups []Outline) (tip, error) {
	t := tip{History: h, end: Position{LSN: after, Timeline: h.TimelineAt(max(after, 1) - 1)}}
	for _, b := range backups { // the WAL before a backup may have expired
		if b.End.Timeline == h.Timeline && b.End.LSN > t.end.LSN {
			t.end = b.End
		}
	}
	found, err := s.archive.lastCommit(ctx, h.Timeline, after, t.end.LSN)
	if err != nil {
		return tip{}, fmt.Errorf("could not find the end of timeline %d: %w; specify --timeline or --primary", h.Timeline, err)
	}
	t.lastCommit = found.time
	t.searched = found.exhaustive
	if found.end > t.end.LSN {
		t.end = Position{LSN: found.end, Timeline: h.Timeline}
	}
	return t, nil
}

// contenders returns the tips that may be production's, in the same order. There is at least one. It leaves out two kinds:
//
//   - A tip that had its last commit before the newest backup, which is of another timeline.
//   - A tip whose commits are all on another that remains. Of two with the same commits, the newer remains.
func contenders(tips []tip, backups []Outline) []tip {
	newest := slices.MaxFunc(backups, func(a, b Outline) int { return a.Time.Compare(b.Time) })
	live := slices.DeleteFunc(slices.Clone(tips), func(t tip) bool {
		return !newest.precedes(t.History) && t.searched && t.lastCommit.Before(newest.Time)
	})
	if len(live) == 0 { // the history files contradict the newest backup
		live = tips
	}
	covers := func(a, b tip) bool { return a.ContainsBranch(b.end.Timeline, b.end.LSN) }
	return slices.DeleteFunc(slices.Clone(live), func(t tip) bool {
		return slices.ContainsFunc(live, func(other tip) bool {
			return other.Timeline != t.Timeline && covers(other, t) && (!covers(t, other) || other.Timeline > t.Timeline)
		})
	})
}

// DescribeTimeline names a timeline and its fork.
func DescribeTimeline(h wal.History) string {
	if len(h.Parents) == 0 {
		return fmt.Sprintf("timeline %d", h.Timeline)
	}
	fork := h.Parents[len(h.Parents)-1]
	return fmt.Sprintf("timeline %d, which forks from timeline %d at %s", h.Timeline, fork.Timeline, fork.Switch)
}

func (t tip) String() string {
	if t.lastCommit.IsZero() {
		return DescribeTimeline(t.History) + " (no commit in its last segments)"
	}
	return fmt.Sprintf("%s (last commit at %s)", DescribeTimeline(t.History), t.lastCommit.Format(timeLayout))
}

func competitionError(tips []tip) error {
	var list strings.Builder
	for _, t := range tips {
		fmt.Fprintf(&list, "  %s\n", t)
	}
	return fmt.Errorf("the archive has competing timelines, as after a test restore or a recovery to an earlier time:\n%s"+
		"choose production's with --timeline NUMBER, or let import ask for it with --primary CONNINFO", &list)
}

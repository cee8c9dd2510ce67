package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/wal/pg"
)

// This file ends a scrub with the question of what a recovery would get.

// ExpectWAL tells the next Run up to where a lineage's WAL has been archived. The loss of the newest objects leaves no
// hole, so a listing alone cannot show it.
func (s *Scrub) ExpectWAL(lineage uint32, end pg.LSN) {
	if s.archived == nil {
		s.archived = map[uint32]pg.LSN{}
	}
	s.archived[lineage] = end
}

// checkReach sets s.Reach, and reports the WAL that a recovery would lack. It lists the store again, since a scrub can
// take hours.
func (s *Scrub) checkReach(ctx context.Context, damaged []string) error {
	contents, err := ReadContents(ctx, s.Store, s.Root, damaged)
	if errors.Is(err, ErrNoRoot) {
		return nil
	}
	if err != nil {
		return err
	}
	s.Reach, err = contents.Reach()
	if err != nil {
		return err
	}
	for _, replay := range s.Reach.Replays {
		if err := s.checkReplay(ctx, replay); err != nil {
			return err
		}
	}
	for _, text := range s.Reach.Losses() {
		s.Note("without a repair, " + text)
	}
	return nil
}

func (s *Scrub) checkReplay(ctx context.Context, replay Replay) error {
	if gap := replay.Gap(); gap != nil {
		s.Report(fmt.Sprintf("hole: %v, which a recovery needs", gap))
		return nil
	}
	archived := s.archived[replay.Branch]
	if archived <= replay.End {
		return nil
	}
	// One listing can miss both a segment and the pieces that it replaces.
	inv, err := archive.List(ctx, s.Store, replay.Archive)
	if err != nil {
		return err
	}
	if inv.Last(replay.History.Timeline) < archived {
		s.Report(fmt.Sprintf("missing: the newest WAL of lineage %d, which was archived up to %s", replay.Branch, archived))
	}
	return nil
}

// Losses describes each lineage or branch that damage or a gap cuts short.
func (r *Reach) Losses() (texts []string) {
	for _, branch := range slices.Sorted(maps.Keys(r.Lineages)) {
		l := r.Lineages[branch]
		_, isGap := errors.AsType[*WALGap](l.Limit)
		switch {
		case !isGap && !store.IsDamage(l.Limit):
		case l.End == 0:
			texts = append(texts, fmt.Sprintf("lineage %d has no state that is known to be intact", branch))
		default:
			texts = append(texts, fmt.Sprintf("lineage %d is intact only up to %s", branch, l.End))
		}
	}
	return texts
}

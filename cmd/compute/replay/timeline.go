package replay

import (
	"context"
	"errors"
	"fmt"
	"os"

	"everpage/cmd/internal/restorecmd"
	"everpage/wal"
	"everpage/wal/pg"
)

var errForked = errors.New("a new timeline forks before the end of the replayed WAL")

// loadHistory copies a history file to pg_wal. That has no effect on the server, whose target timeline is explicit.
func (f *feed) loadHistory(ctx context.Context, tli pg.TimelineID) (wal.History, error) {
	h, content, err := f.archive.history(ctx, tli)
	if err != nil || tli == 1 {
		return h, err
	}
	return h, f.writeAt(wal.HistoryName(tli), os.O_CREATE|os.O_TRUNC, content, 0)
}

// loadBackupHistory starts on the backup's timeline, which may lack its history file.
func (f *feed) loadBackupHistory(ctx context.Context) (err error) {
	tli := f.backup.label.Timeline
	f.history, err = f.loadHistory(ctx, tli)
	if errors.Is(err, restorecmd.ErrMissing) {
		f.history = wal.History{Timeline: tli}
		return f.writeAt(wal.HistoryName(tli), os.O_CREATE, []byte("# The parents of this timeline are unknown.\n"), 0)
	}
	return err
}

// descends reports whether a history contains the backup and all WAL that was accepted.
func (f *feed) descends(h wal.History) bool {
	return f.backup.outline().precedes(h) && h.ContainsBranch(f.position.Timeline, f.position.LSN)
}

// follow moves to a history that descends from the position.
func (f *feed) follow(ctx context.Context, h wal.History) error {
	if h.Timeline == f.history.Timeline {
		return nil
	}
	// A client asks for the history of each timeline that it passes.
	passed := []pg.TimelineID{h.Timeline}
	for _, parent := range h.Parents {
		if parent.Timeline > f.history.Timeline {
			passed = append(passed, parent.Timeline)
		}
	}
	for _, tli := range passed {
		if _, err := f.loadHistory(ctx, tli); err != nil {
			return fmt.Errorf("could not read the history of timeline %d: %w", tli, err)
		}
	}
	f.history = h
	return f.refetch()
}

// pinned reports whether the user or the primary has decided the timeline.
func (f *feed) pinned() bool { return f.options.Timeline != 0 || f.archive.primary != nil }

// followNewTimelines moves to the newest timeline that has appeared since the plan and descends from the position.
func (f *feed) followNewTimelines(ctx context.Context) error {
	if f.pinned() {
		return nil
	}
	best := f.history
	probed := f.archive.probed
	for ; ; probed++ {
		h, err := f.loadHistory(ctx, probed+1)
		if errors.Is(err, restorecmd.ErrMissing) {
			break
		}
		switch {
		case err != nil:
			return err
		case f.descends(h):
			best = h
		case f.backup.outline().precedes(h):
			return fmt.Errorf("%w: run the command again to follow timeline %d or, if that was not a failover, specify --timeline %d",
				errForked, h.Timeline, f.position.Timeline)
		default:
			f.note("ignoring timeline %d, which does not descend from %s on timeline %d", h.Timeline, f.position.LSN, f.position.Timeline)
		}
	}
	if best.Timeline != f.history.Timeline {
		f.note("following %s; if that was not a failover, specify --timeline %d", DescribeTimeline(best), f.history.Timeline)
	}
	if err := f.follow(ctx, best); err != nil {
		return err
	}
	f.archive.probed = probed
	return nil
}

// timelines returns those that have WAL between two LSNs, oldest first.
func (f *feed) timelines(from, to pg.LSN) (list []pg.TimelineID) {
	for _, parent := range f.history.Parents {
		if from < parent.Switch && parent.Switch < to {
			list = append(list, parent.Timeline)
		}
	}
	return append(list, f.history.TimelineAt(to-1))
}

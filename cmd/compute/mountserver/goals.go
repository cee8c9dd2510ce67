package mountserver

import (
	"context"
	"math"
	"time"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// goal is a position in the server's WAL that the base should move to. It comes from pg_control, which a superuser can
// write. So it is only a hint: overlay.Dir.Advance is correct for any position.
type goal struct {
	lsn      pg.LSN
	timeline pg.TimelineID
}

// unstoredGoal is the goal of a move that the object store did not have in time. It is tried again, since a store that always
// lags would never reach the latest one. But a damaged store may recover only later positions, so it is given up after a time
// that doubles.
type unstoredGoal struct {
	goal
	since time.Time // when the first goal was missed
	until time.Time
}

const leastStorePatience = 30 * time.Second

// choose returns the goal of the next move.
func (u unstoredGoal) choose(latest goal) goal {
	if time.Now().Before(u.until) {
		return u.goal
	}
	return latest
}

// missed returns the state after a further move has waited in vain.
func (u unstoredGoal) missed(g goal) unstoredGoal {
	if u.since.IsZero() {
		u.since = time.Now()
	}
	if g != u.goal {
		u.goal = g
		u.until = time.Now().Add(max(leastStorePatience, time.Since(u.since)))
	}
	return u
}

// endOfWAL stands for all WAL that the nodes have.
const endOfWAL = pg.LSN(math.MaxUint64)

// goalFinder returns a goal, which is zero if there is none.
type goalFinder func(context.Context, pg.ControlFile) (goal, error)

func lastCheckpoint(_ context.Context, c pg.ControlFile) (goal, error) {
	return goal{c.Copy.Redo, c.Copy.Timeline}, nil
}

// lastWrite is not earlier than any page that the server has written from its buffers.
func lastWrite(ctx context.Context, c pg.ControlFile) (goal, error) {
	switch {
	case c.State == pg.DBShutdowned:
		return lastCheckpoint(ctx, c)
	case replays(c):
		return goal{c.MinRecoveryPoint, c.MinRecoveryTimeline}, nil
	}
	return goal{endOfWAL, timelineOf(c)}, nil
}

// replays reports whether a server is in archive recovery. A promoted one keeps its minimum recovery point until its first
// checkpoint.
func replays(c pg.ControlFile) bool { return c.MinRecoveryPoint != 0 && c.State != pg.DBInProduction }

// timelineOf returns a server's timeline, also before the first checkpoint after a promotion.
func timelineOf(c pg.ControlFile) pg.TimelineID { return max(c.Copy.Timeline, c.MinRecoveryTimeline) }

// copyInProgress finds the record that copies a database by its files. A standby writes all of them while it replays that one
// record, and pg_control shows nothing of it. But if the standby has pages of a relation that does not exist at the base,
// it has reached the first position at which the nodes have any. A later one would not do: the source may be dropped
// there, and would have to be fetched whole.
func (e *evictor) copyInProgress(ctx context.Context, c pg.ControlFile) (goal, error) {
	if !replays(c) || e.sizes == nil {
		return goal{}, nil
	}
	created, err := e.dir.NewRelations(e.sizes)
	if err != nil || len(created) == 0 {
		return goal{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	line, err := e.Client.Line(ctx, pageapi.Position{})
	if err != nil {
		return goal{}, err
	}
	base := e.dir.Base().LSN
	hasPages := func(at pg.LSN) (found bool, err error) {
		err = e.Client.ChangedBlocks(ctx, pageapi.Position{Branch: line.Branch, LSN: at}, base, created[:1], func(pg.RelFileLocator, []pg.BlockNumber) error {
			found = true
			return nil
		})
		return found, err
	}
	at, err := firstPosition(base, line.End, hasPages)
	return goal{at, line.TimelineOfState(at)}, err
}

// firstPosition bisects (after, end] for the position from which on a condition holds. It returns 0 if there is none.
func firstPosition(after, end pg.LSN, holds func(pg.LSN) (bool, error)) (first pg.LSN, err error) {
	for at := end; at > after; at = after + (end-after)/2 {
		found, err := holds(at)
		if err != nil {
			return 0, err
		}
		if found {
			first, end = at, at
		} else {
			after = at
		}
	}
	return first, nil
}

package recovery

import (
	"context"
	"errors"
	"time"

	"everpage/chunk"
	"everpage/pageapi"
	"everpage/redo"
	"everpage/wal/pg"
)

// goal decides whether a lineage has been replayed far enough for a target. It does not resolve the target, and answers
// no if in doubt.
type goal struct {
	store   *chunk.Store
	lineage uint32
	target  pageapi.Target // the zero value is never reached
	floor   pg.LSN         // must be readable in any case
	end     pg.LSN         // of the archive
}

// wraparoundBytes is less WAL than it takes to use a transaction ID twice.
const wraparoundBytes = 64 << 30

func (g goal) reached(ctx context.Context) (bool, error) {
	progress, _ := g.store.Progress(g.lineage)
	if progress.Consistent == 0 || progress.Readable < g.floor {
		return false, nil
	}
	found, err := g.found(ctx, progress.Readable)
	if err != nil || !found {
		return false, err
	}
	dropping, err := g.dropUnderWay(progress.Readable)
	if err != nil {
		return false, err
	}
	return !dropping, nil
}

func (g goal) found(ctx context.Context, readable pg.LSN) (bool, error) {
	switch t := g.target; {
	case t.LSN != 0:
		return t.LSN <= readable, nil
	case t.Time != nil:
		return g.timePassed(ctx, *t.Time)
	case t.XID != nil:
		commit, ok, err := g.store.CommitOfXID(g.lineage, *t.XID)
		return ok && g.end < commit.End+wraparoundBytes, err
	case t.Name != "":
		points, err := g.store.RestorePoints(g.lineage, t.Name)
		return len(points) > 0, err
	}
	return false, nil
}

// timePassed reports whether a commit follows a time, and the primary's clock gives no reason to look further.
//
// A long pause before that commit may be a jump of the clock. If the clock was corrected before the time really came, the
// target lies after the correction. So the replay continues for as long as the pause had lasted at the target.
func (g goal) timePassed(ctx context.Context, at pg.Timestamp) (bool, error) {
	runs, err := g.store.ClockRuns(ctx, g.lineage)
	if err != nil || len(runs) != 1 {
		return false, err
	}
	next, ok, err := g.store.FirstCommitInRun(g.lineage, runs[0], at)
	if err != nil || !ok {
		return false, err
	}
	previous, _, err := g.store.Neighbours(g.lineage, next.Start)
	if err != nil {
		return false, err
	}
	var pause time.Duration
	if previous != nil {
		pause = at.Time().Sub(previous.Time.Time())
	}
	continued := runs[0].Last.Time.Time().Sub(next.Time.Time())
	return continued+chunk.ClockTolerance >= pause, nil
}

// dropUnderWay reports whether a DROP DATABASE or DROP TABLESPACE has begun but not ended. A target within it moves to
// its start if it commits.
func (g goal) dropUnderWay(readable pg.LSN) (bool, error) {
	oldest := g.store.Oldest(g.lineage)
	marked := map[uint32]pg.LSN{} // databases whose files are not removed yet
	uncommitted := false
	err := g.store.MetaAll(g.lineage, redo.MetaRemoval, readable, func(id [2]uint32, _ pg.LSN, value []byte) error {
		step, oid := id[0], id[1]
		removal, ok := redo.DecodeRemoval(value)
		switch {
		case !ok:
			return errors.New("could not decode the record of a dropped database or tablespace")
		case removal.Start < oldest:
			return nil
		case step == redo.RemovalMarked: // listed before the other steps
			marked[oid] = removal.Start
			return nil
		case step == redo.RemovalDatabase && removal.Start > marked[oid]:
			delete(marked, oid)
		}
		if removal.XID == 0 { // part of ALTER DATABASE … SET TABLESPACE
			return nil
		}
		_, ended, err := g.store.CommitOfXID(g.lineage, removal.XID)
		uncommitted = uncommitted || !ended
		return err
	})
	return uncommitted || len(marked) > 0, err
}

package target

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	// stallTimeouts is for how many times Resolver.Timeout a replay may stand still. A node validates its spool first.
	stallTimeouts = 6
	// searchTime is what a node may need to ask the other nodes and the archive for their WAL.
	searchTime = 10 * time.Second

	replayPause   = 100 * time.Millisecond
	progressEvery = 3 * time.Second
)

// CatchUp returns the latest state of main. That has all WAL that the cluster or its archive had at the time of the
// call, however long the replay takes. It also has all commits of the primary, unless Stale says why not.
func (r *Resolver) CatchUp(ctx context.Context) (*pageapi.Resolution, error) {
	return r.resolveReplayed(ctx, pageapi.Target{CatchUp: r.Timeout, RequireLatest: r.RequireLatest, PresumeLost: r.Provisional})
}

// resolveReplayed resolves a target once the WAL in which it may lie has been replayed.
func (r *Resolver) resolveReplayed(ctx context.Context, t pageapi.Target) (found *pageapi.Resolution, err error) {
	t.AwaitReplay = true
	var goal pageapi.Position // while the primary sends more WAL, only that of the first answer is waited for
	err = r.duringReplay(ctx, func() error {
		ctx, cancel := context.WithTimeout(ctx, t.CatchUp+r.Timeout+searchTime)
		defer cancel()
		found, err = r.Client.Resolve(ctx, t)
		if replay, ok := errors.AsType[*pageapi.ReplayError](err); ok && replay.Growing {
			if goal.Branch != replay.Branch {
				goal = pageapi.Position{Branch: replay.Branch, LSN: replay.End}
			}
			t.AwaitReplay = replay.Replayed < goal.LSN
		}
		return err
	})
	return found, err
}

// duringReplay repeats an attempt for as long as it fails because of a replay that advances, and shows the progress.
func (r *Resolver) duringReplay(ctx context.Context, attempt func() error) error {
	reached := map[uint32]pg.LSN{} // by lineage
	advanced := time.Now()
	var shown time.Time
	for {
		err := attempt()
		replay, ok := errors.AsType[*pageapi.ReplayError](err)
		if !ok {
			return err
		}
		if replay.Replayed > reached[replay.Branch] {
			reached[replay.Branch] = replay.Replayed
			advanced = time.Now()
		} else if time.Since(advanced) >= stallTimeouts*r.Timeout {
			return pageapi.Errorf(pageapi.Unavailable, `%w, and the replay is not advancing; see "everpage doctor", `+
				"or choose the target %s to do without the later commits", replay, replay.Replayed)
		}
		if !r.Quiet && replay.End > replay.Replayed && time.Since(shown) >= progressEvery {
			fmt.Fprintf(r.Messages, "waiting for the replay of WAL: at %s, %s to go\n", replay.Replayed, values.Size(int64(replay.End-replay.Replayed)))
			shown = time.Now()
		}
		if retry.Sleep(ctx, replayPause) != nil {
			return err
		}
	}
}

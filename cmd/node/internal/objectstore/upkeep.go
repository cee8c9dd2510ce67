package objectstore

import (
	"context"
	"time"

	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

const (
	examineEvery = time.Hour
	upkeepEvery  = 250 * time.Millisecond
	// leadEvery is how often a task of the leader checks whether this node has been elected.
	leadEvery = time.Second
	// upkeepTimeout bounds one attempt at an examination, a claim or a search for passwords.
	upkeepTimeout = 5 * time.Minute
)

var upkeepBackoff = retry.Backoff{Min: time.Second, Max: time.Minute}

// repeat runs step until ctx ends: after the pause that it returns, or with a backoff if it fails. Its errors are only
// warnings: the archiver and the uploader report a store that is unavailable.
func (o *Objects) repeat(ctx context.Context, task string, step func(context.Context) (time.Duration, error)) error {
	for failures := 0; ; {
		attempt, cancel := context.WithTimeout(ctx, upkeepTimeout)
		pause, err := step(attempt)
		cancel()
		o.opt.Duties.Report(duty.Housekeeping, task, err)
		if failures++; err != nil {
			pause = upkeepBackoff.After(failures)
		} else {
			failures = 0
		}
		if retry.Sleep(ctx, pause) != nil {
			return context.Cause(ctx)
		}
	}
}

// examine keeps the problems that status shows current.
func (o *Objects) examine(ctx context.Context) (time.Duration, error) {
	if o.Backend.Identity.Wrong() != nil { // the examination writes
		return time.Minute, nil
	}
	problems, err := o.Backend.Examine(ctx)
	for _, p := range problems {
		if !p.Warning {
			return time.Minute, err // until it is corrected
		}
	}
	return examineEvery, err
}

// claim claims the store as soon as any source has a primary, so that the WAL of the first base backup is guarded too.
func (o *Objects) claim(ctx context.Context) (time.Duration, error) {
	switch s := o.cluster.State(); {
	case o.Backend.claimed.Load():
		return examineEvery, nil
	case !s.Follow.HasPrimary() && len(s.Sources) == 0:
		return upkeepEvery, nil
	}
	return upkeepEvery, o.CheckOwner(ctx)
}

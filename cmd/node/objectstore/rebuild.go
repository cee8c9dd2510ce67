package objectstore

import (
	"context"
	"errors"
	"time"

	"everpage/backup"
	"everpage/wal/retry"
)

// rebuildPatience is how long Rebuild retries after a failure: the archiver and the other nodes notice the claim only
// with their next attempt.
const rebuildPatience = 2 * time.Minute

// Rebuild claims an empty store whose backup was lost, and uploads everything again. No node may have seen the lost
// backup since it started, because it would take those objects for present.
func (o *Objects) Rebuild(ctx context.Context) error {
	err := o.Backend.CheckPresent(ctx)
	if errors.Is(err, backup.ErrEmptyStore) {
		o.opt.Log.Warn("rebuilding the backup in an empty object store", "store", o.Store.String())
		o.Backend.rebuilding.Store(true) // the guard treats the store as unused, and so examines it first
		err = o.Owner.Check(ctx)
		o.Backend.rebuilding.Store(false)
	}
	if err != nil {
		return err
	}
	var giveUp time.Time
	for {
		err := o.uploadAll(ctx)
		if giveUp.IsZero() {
			giveUp = time.Now().Add(rebuildPatience)
		}
		if err == nil || time.Now().After(giveUp) || retry.Sleep(ctx, time.Second) != nil {
			return err
		}
	}
}

// uploadAll uploads this node's shards, and succeeds if all nodes' manifests are in the store and, on the leader, in a root.
func (o *Objects) uploadAll(ctx context.Context) error {
	if err := o.Uploader.Now(ctx); err != nil {
		return err
	}
	if _, err := o.Source.Manifests(ctx, o.Branches(), o.store.Shards()); err != nil {
		return err
	}
	return o.Uploader.Now(ctx)
}

// refill uploads once a store that was empty is no longer: on an idle primary nothing else would.
func (o *Objects) refill(ctx context.Context) (time.Duration, error) {
	guard := o.Backend.guard
	if !guard.WasEmpty.Load() {
		return time.Second, nil
	}
	if guard.CheckPresent(ctx) != nil {
		return 2 * time.Second, nil
	}
	err := o.uploadAll(ctx)
	guard.WasEmpty.Store(err != nil)
	return time.Second, err
}

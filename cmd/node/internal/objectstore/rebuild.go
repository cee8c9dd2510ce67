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

// Rebuild claims an empty store whose backup was lost, and uploads everything of this source again. The other sources
// follow by themselves. No node may have seen the lost
// backup since it started, because it would take those objects for present.
func (o *Objects) Rebuild(ctx context.Context) error {
	err := o.Backend.CheckPresent(ctx)
	if errors.Is(err, backup.ErrEmptyStore) {
		o.opt.Log.Warn("rebuilding the backup in an empty object store", "store", o.Store.String())
		o.Backend.Identity.Rebuild()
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
	if err := o.UploadNow(ctx); err != nil {
		return err
	}
	if _, err := o.Source.Manifests(ctx, o.Branches(), o.store.Shards()); err != nil {
		return err
	}
	return o.Uploader.Now(ctx)
}

// watchEmpty tells all sources when a store that was empty is no longer.
func (o *Objects) watchEmpty(ctx context.Context) (time.Duration, error) {
	b := o.Backend
	if !b.guard.WasEmpty.Load() {
		return time.Second, nil
	}
	if b.guard.CheckPresent(ctx) != nil {
		return 2 * time.Second, nil
	}
	b.guard.WasEmpty.Store(false)
	b.announceChange()
	return time.Second, nil
}

// refill uploads after the store has changed unexpectedly: on an idle primary nothing else would.
func (o *Objects) refill(ctx context.Context) (time.Duration, error) {
	select {
	case <-ctx.Done():
		return 0, nil
	case <-o.changed:
	}
	next := o.Backend.nextChange()
	err := o.uploadAll(ctx)
	if err == nil {
		o.changed = next
	}
	return 0, err
}

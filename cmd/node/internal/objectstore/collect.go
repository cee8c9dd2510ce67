package objectstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// Collector deletes in the object store what no recovery needs.
func (o *Objects) Collector() *backup.Collector {
	abandoned := o.opt.Grace
	if len(o.cluster.State().Nodes) > 1 { // else every upload but this process's own is a dead one's
		abandoned = max(abandoned, time.Hour)
	}
	sweeper := store.SweeperBelow(o.Backend.guard.Store, o.Backend.dir)
	return &backup.Collector{
		Store:     o.Store,
		Registry:  o.Registry,
		Branches:  o.Branches,
		Shards:    o.store.Shards(),
		WAL:       o.retainedWAL,
		Several:   o.cluster.State().Follow.Several,
		Grace:     o.opt.Grace,
		Owns:      o.owns,
		HoldRoots: o.beginCollection,
		Uploading: o.Uploader.Uploading,
		Sweeper:   sweeper,
		Abandoned: abandoned,
		Clock:     o.Uploader.Clock(),
	}
}

// beginCollection holds the roots for a garbage collection, unless the losses of a recovery forbid one.
func (o *Objects) beginCollection(ctx context.Context) (release func(), err error) {
	if err := o.checkNoLosses(ctx); err != nil {
		return nil, err
	}
	return o.Uploader.HoldRoots(ctx)
}

// collect removes garbage from the store, from time to time, until ctx ends.
func (o *Objects) collect(ctx context.Context) error {
	const subject = "garbage collection in the object store"
	every, failures := max(o.opt.Grace, time.Minute), 0
	tick := time.NewTicker(every)
	defer tick.Stop()
	checkFull := time.NewTicker(fullCollectEvery)
	defer checkFull.Stop()
	var idle idleness
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		case <-checkFull.C:
			if failures > 0 || !o.isFull() { // after a failure, tick is due soon
				continue
			}
			idle = idleness{}
		}
		s := o.cluster.State()
		if o.named() && idle.skips(s, time.Now()) {
			continue
		}
		removed, err := o.Collector().Collect(ctx, false)
		tick.Reset(every)
		switch {
		case errors.Is(err, backup.ErrNotLeader):
			o.opt.Duties.Forget(duty.Maintain, subject)
			continue
		case err == nil:
			failures = 0
			idle.collected(s, time.Now())
		default:
			failures++
			if failures == 1 { // objects may be missing
				o.RequestRepair()
			}
			tick.Reset(retry.Backoff{Min: 5 * time.Second, Max: time.Minute}.After(failures))
		}
		o.opt.Duties.Report(duty.Maintain, subject, err)
		if len(removed) > 0 {
			o.opt.Log.Info("removed garbage from the object store", "objects", len(removed))
		}
	}
}

// fullCollectEvery is how soon garbage is collected once the store has no space for an upload.
const fullCollectEvery = time.Minute

func (o *Objects) isFull() bool {
	archiving, _ := o.opt.Archive.Status()
	return store.IsFull(archiving.Err) || store.IsFull(o.Uploader.Status().Err)
}

const (
	// settlingPasses are so many collections of one state that all its garbage was older than the grace period in the last.
	settlingPasses = 3
	// idleCollectEvery is for garbage that no change of the state announces: kept WAL that expires, and failed uploads.
	idleCollectEvery = 24 * time.Hour
)

// idleness spares a source whose backup does not change the requests of garbage collection.
type idleness struct {
	state  *cluster.State // of the last collection
	passes int            // that found the backup as it was then
	at     time.Time
}

func (i *idleness) same(s *cluster.State) bool {
	return i.state != nil && slices.Equal(s.Manifests, i.state.Manifests) && s.Follow.Epoch == i.state.Follow.Epoch &&
		s.Keep == i.state.Keep && s.Source.Term == i.state.Source.Term && SameNamed(s, i.state)
}

func (i *idleness) skips(s *cluster.State, now time.Time) bool {
	return i.same(s) && i.passes >= settlingPasses && now.Sub(i.at) < idleCollectEvery
}

func (i *idleness) collected(s *cluster.State, now time.Time) {
	if !i.same(s) {
		i.passes = 0
	}
	i.state, i.passes, i.at = s, i.passes+1, now
}

package objectstore

import (
	"context"
	"errors"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/reconcile"
	"everpage/wal/retry"
)

// Claim returns the claim of a node's cluster on an object store.
func Claim(s store.Store, c *cluster.Cluster, clusterName, node string) *backup.Owner {
	return &backup.Owner{
		Store: s, ID: c.State().ID, Name: "cluster " + clusterName + ", node " + node,
		Former: func() []string { return c.State().Former },
	}
}

// State returns the source's standing with the object store.
func (o *Objects) State() reconcile.State {
	if o.ReadOnly() {
		return reconcile.ReadOnly
	}
	if o.Backend.Identity.Wrong() != nil {
		return reconcile.WrongStore
	}
	return o.reconciler.State()
}

// reconcilePatience is how long the start of a source waits for the object store and, if necessary, for a quorum.
const reconcilePatience = 5 * time.Second

// RefuseOutdated returns an error if the object store is newer than the cluster's state. It is called before the source
// serves reads or contacts its primary. If it cannot tell in time, the source starts, and Run finds out later.
func (o *Objects) RefuseOutdated(ctx context.Context) error {
	if o.ReadOnly() || o.Backend.away != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, reconcilePatience)
	defer cancel()
	if err := o.reconciler.Admit(ctx); errors.Is(err, reconcile.ErrOutdated) {
		return err
	}
	return nil
}

// CheckOwner verifies that the source is reconciled and that its cluster still owns the store, which it claims if nobody
// does.
func (o *Objects) CheckOwner(ctx context.Context) error {
	if o.ReadOnly() {
		return ErrReadOnly
	}
	if err := o.reconciler.Admit(ctx); err != nil {
		return err
	}
	if err := o.Backend.Identity.Admit(ctx); err != nil {
		return err
	}
	err := o.Owner.Check(ctx)
	if errors.Is(err, backup.ErrTaken) {
		o.Backend.announceChange()
	}
	return err
}

// owns verifies that this source may write layers and roots, and delete objects.
func (o *Objects) owns(ctx context.Context) error {
	if err := o.CheckOwner(ctx); err != nil {
		return err
	}
	return o.Backend.checkFormat(ctx)
}

// runHeartbeat writes heartbeats while this node leads a cluster that owns the store. Failures are retried without a
// backoff, because silence lets a recovery take the store. It fails if this is a second instance of the node.
func (o *Objects) runHeartbeat(ctx context.Context) error {
	const task = "writing the heartbeat to the object store"
	if err := o.refuseSecondInstance(ctx); err != nil {
		return err
	}
	fresh := backup.Heartbeat{Owner: o.Owner, Place: o.Backend.opt.Place}
	heartbeat := fresh
	for {
		elected := o.cluster.LeadershipChanged()
		pause := upkeepEvery
		switch {
		case !o.cluster.IsLeader():
			heartbeat = fresh // the leader deletes this node's last one
			pause = retry.UntilTick(leadEvery)
			o.opt.Duties.Forget(duty.Housekeeping, task)
		case o.Backend.claimed.Load() && o.State() == reconcile.Reconciled && o.Backend.Identity.IsConfirmed():
			began := time.Now()
			o.opt.Duties.Report(duty.Housekeeping, task, o.beat(ctx, &heartbeat))
			pause = max(pause, backup.HeartbeatInterval-time.Since(began))
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-elected:
		case <-time.After(pause):
		}
	}
}

// beat writes one heartbeat. It is also how an idle cluster notices that its store was taken, emptied or set back.
func (o *Objects) beat(ctx context.Context, heartbeat *backup.Heartbeat) error {
	ctx, cancel := context.WithTimeout(ctx, backup.HeartbeatInterval)
	defer cancel()
	err := heartbeat.Beat(ctx)
	if !errors.Is(err, backup.ErrTaken) && !errors.Is(err, backup.ErrHeartbeatLost) {
		return err
	}
	defer o.Backend.announceChange()
	_, err = o.Backend.guard.HasBackup(ctx) // the guard then refuses an empty bucket
	return err
}

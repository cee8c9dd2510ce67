package objectstore

// This file stops two kinds of nodes that would compete with the running owner of the store: one without state that is
// about to found a cluster, and a second instance of a member (see backup.Instance).

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/wal/retry"
)

// foundingPatience is how long RefuseLiveOwner repeats a request to a store that has answered before.
const foundingPatience = time.Minute

// RefuseLiveOwner returns an error if a running cluster owns the store. It is for a node that would found a cluster.
// If the owner is silent or the store is away, the node may do so, and is fenced once it reconciles.
func (b *Backend) RefuseLiveOwner(ctx context.Context) error {
	soon, cancel := context.WithTimeout(ctx, examinePatience)
	defer cancel()
	claim, err := backup.NewestClaim(soon, b.encrypted)
	if err != nil {
		b.unanswered = err
		b.opt.Log.Warn("could not check whether another cluster owns the object store", "error", err)
		return ctx.Err()
	}
	if claim.Number == 0 {
		return nil
	}
	b.opt.Log.Info("checking that no running cluster owns the object store", "for", backup.HeartbeatWatch)
	patient := &store.Retrying{Store: b.encrypted, For: foundingPatience, Told: func(err error, wait time.Duration) {
		b.opt.Log.Warn("waiting for the object store", "error", err, "retry_in", wait)
	}}
	live, err := backup.OwnerIsLive(ctx, patient, "")
	if err != nil {
		return fmt.Errorf("could not watch the owner of the object store: %w", err)
	}
	if live {
		return fmt.Errorf("%w, which is running: this node has no state and no --join, and would found a second cluster on %s; "+
			`to join the running one, add --join HOST:PORT with the address of a member, and on another machine --token-file with a token from "everpage node token"; `+
			"for a separate cluster, use another --store", backup.ErrTaken, b.guard)
	}
	b.opt.Log.Warn("founding a new cluster that will have no backup, because a silent cluster owns the object store; " +
		"to continue that one instead, empty the data directory and add --join, or --recover if all its nodes are lost")
	return nil
}

// instanceBackoff is no longer than the interval of heartbeats, which begin after the check. Another writer may complete the
// check during the delay, and the node must not use the store while it seems silent.
var instanceBackoff = retry.Backoff{Min: time.Second, Max: backup.HeartbeatInterval}

// refuseSecondInstance returns once it is known whether this is the node's only instance, with an error if it is not.
// Those who write report the failures of the store.
func (o *Objects) refuseSecondInstance(ctx context.Context) error {
	for failures := 1; ; failures++ {
		err := o.Backend.gate.instance.AdmitWrite(ctx)
		if err == nil || errors.Is(err, backup.ErrSecondInstance) {
			return err
		}
		if err := retry.Sleep(ctx, instanceBackoff.After(failures)); err != nil {
			return err
		}
	}
}

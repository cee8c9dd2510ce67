package objectstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/retry"
)

// This file keeps take-overs in the root, so that a fence outlasts the nodes.

func describeTakeOvers(s *fsm.State, r *backup.Root) (err error) {
	if s.TakeOvers.Epoch == 0 {
		return nil
	}
	r.Format = max(r.Format, backup.TakeOversRoot)
	r.TakeOvers, err = json.Marshal(s.TakeOvers)
	if r.Sender = senderOf(s); r.Sender != nil {
		r.Format = max(r.Format, backup.SenderRoot)
	}
	return err
}

// senderOf returns nil unless a mount of "everpage primary" sends the WAL, or may do so by the time of a recovery.
func senderOf(s *fsm.State) *backup.Sender {
	if s.Follow.Sender == "" && !s.TakeOvers.Pending.SendsWAL && s.Primary.Recovery == nil {
		return nil
	}
	sender := &backup.Sender{Directory: s.Follow.Sender, Cluster: s.ID, Machines: fsm.KnownMachines(s)}
	if r := s.Primary.Recovery; r != nil {
		sender.Earlier = append(slices.Clone(r.Earlier), r.Cluster)
	}
	return sender
}

// TakeOversOf decodes the take-overs of a root.
func TakeOversOf(r *backup.Root) (takeOvers command.TakeOvers, _ error) {
	if r.TakeOvers == nil {
		return takeOvers, nil
	}
	if err := json.Unmarshal(r.TakeOvers, &takeOvers); err != nil {
		return takeOvers, fmt.Errorf("take-overs in the object store: %w", err)
	}
	return takeOvers, nil
}

// AwaitTakeOvers waits until the leader has written a root with an epoch of the take-overs, or a later one.
func (o *Objects) AwaitTakeOvers(ctx context.Context, epoch uint64) error {
	for attempts := 1; ; attempts++ {
		err := o.checkTakeOvers(ctx, epoch)
		if err == nil || retry.Sleep(ctx, mountPause.After(attempts)) != nil {
			return err
		}
	}
}

func (o *Objects) checkTakeOvers(ctx context.Context, epoch uint64) error {
	root, err := backup.ReadRoot(ctx, o.Store)
	if err != nil {
		return err
	}
	stored, err := TakeOversOf(root)
	if err != nil {
		return err
	}
	if stored.Epoch < epoch {
		return errors.New("the leader has not written it yet")
	}
	return nil
}

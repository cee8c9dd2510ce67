package recovery

import (
	"context"
	"errors"
	"time"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
)

// recoverLeases runs before the horizons are recovered, since leases may lie below them. For that reason, mounts get
// only their pins.
func (n *source) recoverLeases(ctx context.Context, root *backup.Root) error {
	for _, l := range root.Leases {
		l.History = l.History && l.Mount.ID == ""
		if err := n.recoverLease(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

// recoverMountHistory lets mounts hold the history that the recovered horizons have left them.
func (n *source) recoverMountHistory(ctx context.Context, root *backup.Root) error {
	for _, l := range root.Leases {
		if !l.History || l.Mount.ID == "" {
			continue
		}
		if err := n.recoverLease(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

func (n *source) recoverLease(ctx context.Context, l backup.Lease) error {
	if n.Cluster.State().Branch(l.Mount.NextBranch) == nil {
		l.Mount.NextBranch = 0
		l.Mount.NextLSN = 0
	}
	_, err := n.Cluster.Propose(ctx, leaseCommand(l, time.Now()))
	if _, refused := errors.AsType[*cluster.RejectedError](err); refused {
		n.Log.Warn("could not recover a lease", "holder", l.Holder, "lsn", l.LSN, "reason", err)
		return nil
	}
	return err
}

func leaseCommand(l backup.Lease, now time.Time) command.Command {
	if l.Mount.ID == "" {
		return &command.Lease{
			Number: l.Number, Branch: l.Branch, LSN: l.LSN, Seconds: l.Seconds, Holder: l.Holder, Owner: l.Owner, Moment: !l.History,
			ExpiresUS: now.Add(time.Duration(l.Seconds) * time.Second).UnixMicro(), Kept: l.Kept,
		}
	}
	return &command.PutMount{
		Number: l.Number, At: command.Position{Branch: l.Branch, LSN: l.LSN}, Seconds: l.Seconds, Holder: l.Holder, Owner: l.Owner,
		Mount: command.Mount{
			ID: l.Mount.ID, Role: l.Mount.Role, History: l.History, ReportedUS: now.UnixMicro(),
			Next:          command.Position{Branch: l.Mount.NextBranch, LSN: l.Mount.NextLSN},
			MountEviction: command.MountEviction{KeepsLimit: l.Mount.KeepsLimit, Timeline: l.Mount.Timeline, Mismatch: l.Mount.Mismatch},
		},
	}
}

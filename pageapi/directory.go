package pageapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// PlanDirectory plans the data directory of a snapshot. It reserves a new timeline in the cluster, except for a clone,
// a standby, or if o.Continue is set. The caller sets the fields of o that depend on the destination. For a server that
// will replace the primary, keep is how long the cluster retains the snapshot's LSN; otherwise it is 0.
func (c *Client) PlanDirectory(ctx context.Context, s *Snapshot, o datadir.Options, keep time.Duration) (*datadir.Tree, error) {
	o.At, o.Parents, o.Now = s.LSN(), s.History(), time.Now()
	var belowHorizon bool
	var err error
	switch {
	case o.Standby != nil:
		now, err := c.State(ctx, Position{Branch: s.pos.Branch})
		if err != nil {
			return nil, err
		}
		o.Current = &now.Cluster
	case o.Continue:
		o.Timeline = s.state.Cluster.Control.Copy.Timeline
	case o.Configuration != nil && keep == 0:
		// A clone has no archive and no standbys, and is never followed, so its number need not be unique.
		o.Timeline, o.Reason = s.state.Cluster.Control.Copy.Timeline+1, cmp.Or(o.Reason, "cloned by everpage at "+s.LSN().String())
	default:
		if belowHorizon, err = c.branchOff(ctx, s, &o, keep); err != nil {
			return nil, err
		}
	}
	tree, err := datadir.Plan(ctx, s, o)
	if damaged, ok := errors.AsType[*datadir.DamagedError](err); ok {
		damaged.Whole, _ = c.NewestWhole(ctx, s.pos.Branch, s)
	}
	if err != nil {
		return nil, err
	}
	if o.WAL == nil && o.Standby == nil && o.Configuration == nil {
		tree.Notes = append(tree.Notes, fmt.Sprintf("the WAL before %s is no longer available: standbys of the restored server, and recoveries from its archive, need a base backup of it", s.LSN()))
	}
	if belowHorizon && o.InPlace {
		tree.Notes = append(tree.Notes, `the target is below the horizon, so the cluster needs a base backup of this server: start it, then run "everpage attach CONNINFO --new-history"`)
	}
	return tree, nil
}

// PlanTrial plans a restore without reserving a timeline, to find out whether it would be refused and how large it is.
// The result must not be written.
func PlanTrial(ctx context.Context, s *Snapshot, o datadir.Options) (*datadir.Tree, error) {
	o.At, o.Parents, o.Now = s.LSN(), s.History(), time.Now()
	o.Timeline = s.state.Cluster.Control.Copy.Timeline + 1
	return datadir.Plan(ctx, s, o)
}

// branchOff reserves a timeline that begins at a snapshot, and reports whether that is below the horizon.
func (c *Client) branchOff(ctx context.Context, s *Snapshot, o *datadir.Options, keep time.Duration) (belowHorizon bool, err error) {
	tail, err := c.Tail(ctx, s)
	if err != nil && ctx.Err() != nil {
		return false, err
	}
	changed := o.AllowMissing || o.Zero.Pages() > 0 || len(o.Unsorted) > 0
	reserve := &pb.ReserveTimelineRequest{Branch: s.pos.Branch, Changed: changed, LeaseSeconds: uint32(keep.Seconds())}
	reserve.Purpose = o.Purpose.String()
	if tail != nil {
		reserve.ForkLsn = uint64(tail.End)
	} else {
		reserve.ForkLsn, reserve.BeginLsn = uint64(s.LSN()), uint64(datadir.NextSegment(s.LSN(), s.SegmentSize()))
	}
	admin, address, err := c.Admin(ctx)
	if err != nil {
		return false, err
	}
	short, cancel := context.WithTimeout(ctx, reserveWait)
	defer cancel()
	reserved, err := admin.ReserveTimeline(short, reserve)
	if err != nil {
		return false, CallError(address, err)
	}
	o.Timeline, o.Histories, o.WAL, o.Reason = reserved.Timeline, reserved.Histories, tail, "restored by everpage at "+s.LSN().String()
	if o.InPlace {
		o.Reason, o.Planned = datadir.InPlaceReason(pg.LSN(reserve.ForkLsn)), reserved.Planned
	}
	o.Reason += o.Purpose.String()
	if o.Zero.Pages() > 0 {
		o.Reason += datadir.SalvagedMark
	}
	return reserved.BelowHorizon, nil
}

// reserveWait bounds how long the cluster may take to reserve a timeline.
const reserveWait = 10 * time.Second

// LastCheckPoint returns the redo position of the primary's last checkpoint, from which a new standby can start, and
// the LSN of the checkpoint record.
func (c *Client) LastCheckPoint(ctx context.Context) (redo Position, record pg.LSN, err error) {
	now, err := c.State(ctx, Position{})
	if err != nil {
		return redo, 0, err
	}
	redo = Position{Branch: now.Branch, LSN: now.Cluster.Control.Copy.Redo}
	if _, err := c.stateAt(ctx, redo, noOutage, false); CodeOf(err) == OutOfWindow {
		return redo, 0, Errorf(OutOfWindow, "a new standby must start at a readable checkpoint, but the last checkpoint is not readable: run CHECKPOINT on the primary, or wait for the next one (%w)", err)
	}
	return redo, now.Cluster.Control.CheckPoint, nil
}

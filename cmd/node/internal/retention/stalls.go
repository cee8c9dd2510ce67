package retention

import (
	"context"
	"fmt"
	"time"

	"everpage/cluster"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// This file reports retention that has stopped without an error: work that is due, and whose position has not changed
// for a long time.

const (
	stallsEvery = time.Minute
	// stallAfter is added to the time that uploads may take.
	stallAfter = time.Hour
)

// pending is work that is due.
type pending struct {
	kind     duty.Kind
	subject  string
	position uint64 // changes when the work makes progress
}

// stalls remembers since when each pending work has been at its position.
type stalls struct {
	duties   *duty.Board
	patience time.Duration
	since    map[pending]time.Time
}

// update reports the work that has stalled. due holds what each pending work waits for.
func (x *stalls) update(now time.Time, due map[pending]error) {
	for work := range x.since {
		if due[work] == nil {
			delete(x.since, work)
			x.duties.Forget(work.kind, work.subject)
		}
	}
	for work, cause := range due {
		since, known := x.since[work]
		if !known {
			x.since[work] = now
		} else if now.Sub(since) >= x.patience {
			x.duties.ReportSince(work.kind, work.subject, cause, since)
		}
	}
}

// watchStalls runs until ctx ends.
func (r *Retention) watchStalls(ctx context.Context) error {
	x := stalls{duties: r.opt.Duties, patience: r.opt.Duties.Scale(stallAfter) + 2*r.opt.BackupEvery, since: map[pending]time.Time{}}
	for {
		if err := retry.Sleep(ctx, retry.UntilTick(r.opt.Duties.Scale(stallsEvery))); err != nil {
			return err
		}
		s := r.opt.Cluster.State()
		due := r.pendingHere(s)
		if r.opt.Cluster.IsLeader() && !r.opt.ReadOnly {
			addPendingHorizons(due, s, r.Targets(ctx, s, r.Silence))
		}
		x.update(time.Now(), due)
	}
}

// pendingHere returns what this node has yet to do about the agreed horizons.
func (r *Retention) pendingHere(s *cluster.State) map[pending]error {
	due := map[pending]error{}
	for _, b := range s.Branches {
		agreed := s.Horizon(b.Number).Applied
		p, here := r.store.Progress(b.Number)
		if here && agreed > max(p.Horizon, p.Consistent) {
			work := pending{duty.Retention, fmt.Sprint("this node's horizon of lineage ", b.Number), uint64(p.Horizon)}
			due[work] = fmt.Errorf("it is at %s instead of %s, because the node lacks WAL of the lineage or of a successor", p.Horizon, agreed)
		}
	}
	if pass := r.Status(); pass.Running {
		work := pending{duty.Retention, fmt.Sprint("garbage collection of lineage ", pass.Branch), pass.Passes + pass.Seen}
		err := fmt.Errorf("the pass up to %s makes no progress", pass.Horizon)
		due[work] = duty.WithRemedy(err, "check the node's disk and its log, then restart the node")
	}
	return due
}

// addPendingHorizons adds the horizons that are behind the policy. One that a lease holds is only a warning.
func addPendingHorizons(due map[pending]error, s *cluster.State, targets []Target) {
	for _, t := range targets {
		h := s.Horizon(t.Branch)
		work := pending{duty.Retention, fmt.Sprint("the horizon of lineage ", t.Branch), uint64(h.Applied)}
		switch {
		case h.Expired, t.hold == heldOnPurpose:
		case t.hold == heldByLease:
			work.kind = duty.Housekeeping
			work.subject = "advancing " + work.subject
			remedy := `if its holder is gone, find the lease with "everpage status" and run: everpage retention end-lease NUMBER`
			due[work] = duty.WithRemedy(fmt.Errorf("it is held by %s", t.HeldBy), remedy)
		case t.hold == heldByLag:
			due[work] = fmt.Errorf("it is held by %s", t.HeldBy)
		case t.LSN > h.Applied:
			due[work] = fmt.Errorf("it is at %s, but should be at %s", h.Applied, t.LSN)
		}
	}
}

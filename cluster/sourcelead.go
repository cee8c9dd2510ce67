package cluster

import (
	"context"
	"sync/atomic"
	"time"

	"everpage/wal/retry"
)

// LeadLease is how long a node may lead a source other than the default one without hearing from the Raft leader. The
// lead is taken from a silent node only after that.
const LeadLease = 3 * time.Second

// lease says until when this node's state is recent enough to act as a source's lead. The state that a node has after a
// restart, a pause or a partition may name it as the lead although another node has taken over.
type lease struct{ until atomic.Pointer[time.Time] }

func (l *lease) valid() bool {
	until := l.until.Load()
	return until != nil && time.Now().Before(*until)
}

// renew keeps the lease valid while the cluster has such sources and the node hears from the Raft leader. After a gap or
// an election, heartbeats may arrive long before the missing log entries, so the node first passes a read barrier.
func (l *lease) renew(ctx context.Context, c *Cluster) error {
	var confirmed uint64 // the Raft term of the last barrier
	for {
		if _, err := c.Until(ctx, func(s *State) bool { return len(s.Sources) > 0 }); err != nil {
			<-ctx.Done() // a node that cannot apply the log leads nothing
			return ctx.Err()
		}
		until, term := c.raft.LastContact().Add(LeadLease), c.raft.Term()
		switch {
		case time.Now().After(until) || c.raft.DiskError() != nil: // with a full disk, heartbeats arrive but no entries
		case term == confirmed && l.valid():
			l.until.Store(&until)
		default:
			waiting, cancel := context.WithDeadline(ctx, until)
			err := c.ReadBarrier(waiting)
			cancel()
			if err == nil {
				confirmed = term
				l.until.Store(&until)
				continue // the barrier may have used up most of it
			}
		}
		if retry.Sleep(ctx, LeadLease/6) != nil {
			return ctx.Err()
		}
	}
}

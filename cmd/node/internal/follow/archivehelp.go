package follow

import (
	"context"
	"fmt"

	"everpage/backup/archive"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/duty"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file connects the leader's archiver with those of the other nodes.

// helpers returns a round of turns at whole segments, as addresses. A node has the more turns the less it spends on
// feeding, pages and leading. Only the leader's view counts, since it assigns each segment.
func (x *Archiver) helpers() []string {
	s := x.cluster.State()
	loads := feedingTree(x.host).Loads()
	addresses := map[string]string{}
	for _, n := range s.Nodes {
		addresses[n.ID] = x.cluster.PageAddress(n.ID)
		if n.State != command.Active {
			delete(loads, n.ID)
		}
	}
	addresses[x.cluster.ID()] = archive.Self
	loads.AddPages(s.Map, x.opt.WriteRates())
	loads.AddLeader(x.cluster.ID())
	turns := loads.Turns()
	for i, id := range turns {
		turns[i] = addresses[id]
	}
	return turns
}

// reportHelpers warns of the nodes that keep failing to archive their segments.
func (x *Archiver) reportHelpers() {
	const task = "sharing the archiving of WAL"
	const remedy = "check that node's log, release and --store; the others do its part, and it is tried again within 30 minutes"
	branch := x.inUse()
	x.mu.Lock()
	a := x.by[branch]
	x.mu.Unlock()
	var err error
	if a != nil && x.cluster.IsLeader() {
		err = a.FailingHelpers()
	}
	if err == nil {
		x.opt.Duties.Forget(duty.Housekeeping, task)
		return
	}
	x.opt.Duties.Report(duty.Housekeeping, task, duty.WithRemedy(err, remedy))
}

// Help archives one segment of a lineage for the leader, as archive.Archiver.Help does, once the spool has all of it.
func (x *Archiver) Help(ctx context.Context, branch uint32, spool *wal.Spool, start pg.LSN, await func() error) (uploaded int64, err error) {
	x.mu.Lock()
	a := x.by[branch]
	x.mu.Unlock()
	if a == nil {
		return 0, fmt.Errorf("node %s does not archive lineage %d", x.opt.Node, branch)
	}
	if err := spool.WaitDurable(ctx, start+pg.LSN(spool.SegmentSize())-1); err != nil {
		return 0, err
	}
	return a.Help(ctx, spool.DurableWAL(), start, await)
}

// Complete returns the LSN up to which the archive has a lineage's WAL without a gap. It is 0 unless this node leads.
func (x *Archiver) Complete(branch uint32) pg.LSN {
	st, ok := x.StatusOf(branch)
	if !ok || !x.cluster.IsLeader() || len(st.Gaps) > 0 || st.Err != nil {
		return 0
	}
	return st.End
}

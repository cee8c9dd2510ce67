// Package failover is the nodes' side of take-overs and of "everpage primary". Any host of a source can serve each request,
// because the decisions are in Raft. docs/internals/primary.md has the protocols.
//
//	lock.go        the primary lock, and the seed of a new database
//	view.go        what an agent is told
//	takeover.go    the fence, and the take-over of "everpage restore"
//	unattended.go  the take-over of an agent, and orders
//	sender.go      which directory may send WAL
//	quorum.go      the members of the quorum
//	recovery.go    finding the latest directory after a recovery
//	steward.go     the periodic duties
package failover

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/pg"
)

// Options are the parts of one source on a node.
type Options struct {
	Node      string
	DeadAfter time.Duration // a member of the quorum that is down for so long is replaced

	Cluster  *cluster.Cluster
	Store    *chunk.Store
	Peers    *peer.Peers
	Follower *follow.Follower
	Objects  *objectstore.Objects // nil: there is no object store
	Log      *slog.Logger
	Duties   *duty.Board

	// AskWitness calls Coordinator.Witness on another node.
	AskWitness func(ctx context.Context, node fsm.Node, followEpoch uint64, takeOver string) (succession.Report, error)
}

// Coordinator serves one source.
type Coordinator struct {
	opt     Options
	cluster *cluster.Cluster
	follow  *follow.Follower
	began   time.Time

	lock     lockWatch
	watchers watchers
}

// New returns a Coordinator whose locks do not expire until Run is called.
func New(opt Options) *Coordinator {
	return &Coordinator{opt: opt, cluster: opt.Cluster, follow: opt.Follower, began: time.Now()}
}

// Run measures the silence of the holder, and does the periodic duties, until ctx ends.
func (c *Coordinator) Run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { c.lock.run(ctx, c.cluster) })
	c.runSteward(ctx)
}

// readable returns the LSN up to which this node can read main.
func (c *Coordinator) readable(s *cluster.State) pg.LSN {
	progress, _ := c.opt.Store.Progress(s.Main)
	if progress.Consistent == 0 {
		return 0
	}
	return progress.Readable
}

func (c *Coordinator) isAlive(m command.Member) bool {
	alive, _ := c.cluster.Alive(m.ID)
	return alive && c.cluster.State().Node(m.ID) != nil
}

func (c *Coordinator) hasStore(s *cluster.State) bool {
	return c.opt.Objects != nil || s.StoreMark != ""
}

// CheckKeepsLimit refuses a primary that would evict pages of a lineage. It does not contact the object store, because a
// lost primary must come back even while that is away.
func (c *Coordinator) CheckKeepsLimit(s *cluster.State, branch uint32) error {
	const subject = "a mount that keeps its limit as a primary"
	if !c.hasStore(s) {
		return follow.StateErrorf("%s requires an object store; start the nodes with --store, or omit --disk", subject)
	}
	if line := s.Line(branch); len(line) > 0 {
		if layers, _ := s.BackedUp(line[0].Number); layers != 0 {
			return nil
		}
	}
	return follow.StateErrorf(`%s requires the base backup to be in the object store; run "everpage backup now" first, or omit --disk`, subject)
}

package failover

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/succession"
)

// This file collects the evidence of the nodes for a take-over.

const (
	// witnessTimeout is how long a node may take before it counts as silent. It affects only whether a take-over is refused.
	// The leader can need ten seconds to resume replication to a node that was unreachable.
	witnessTimeout = 12 * time.Second
	// fenceGrace is how long the other nodes may take to confirm the fence, once enough have.
	fenceGrace = 300 * time.Millisecond
)

// Witness returns this node's evidence, once it knows a state. See follow.Follower.Witness for takeOver.
func (c *Coordinator) Witness(ctx context.Context, followEpoch uint64, takeOver string) (succession.Report, error) {
	if _, err := c.cluster.Until(ctx, func(now *cluster.State) bool { return now.Follow.Epoch >= followEpoch }); err != nil {
		return succession.Report{}, err
	}
	return c.follow.Witness(ctx, takeOver)
}

// askWitnesses returns the reports of those nodes that respond, by name, once they know a state. If enough is not nil and accepts
// the reports so far, the other nodes get only fenceGrace.
func (c *Coordinator) askWitnesses(ctx context.Context, s *cluster.State, nodes []fsm.Node, takeOver string,
	enough func([]succession.Report) bool) (reports []succession.Report) {
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, node := range nodes {
		asking.Go(func() {
			r, err := c.askWitness(ctx, node, s.Follow.Epoch, takeOver)
			if err != nil {
				c.opt.Log.Warn("a node is silent during a take-over", "silent", node.Name, "error", err)
				return
			}
			r.Node, r.ID = node.Name, node.ID
			mu.Lock()
			defer mu.Unlock()
			reports = append(reports, r)
			if enough != nil && enough(reports) {
				time.AfterFunc(fenceGrace, cancel)
			}
		})
	}
	asking.Wait()
	slices.SortFunc(reports, func(a, b succession.Report) int { return strings.Compare(a.Node, b.Node) })
	return reports
}

func (c *Coordinator) askWitness(ctx context.Context, node fsm.Node, followEpoch uint64, takeOver string) (succession.Report, error) {
	if node.ID == c.cluster.ID() {
		return c.Witness(ctx, followEpoch, takeOver)
	}
	return c.opt.AskWitness(ctx, node, followEpoch, takeOver)
}

// assess judges a take-over without a target.
func assess(s *cluster.State, reports []succession.Report) succession.Assessment {
	if s.Follow.Sender != "" {
		return succession.AssessSender(s.Primary, hostNames(s), reports)
	}
	return succession.Assess(hostNames(s), reports)
}

func hostNames(s *cluster.State) (names []string) {
	for _, node := range s.Nodes {
		names = append(names, node.Name)
	}
	return names
}

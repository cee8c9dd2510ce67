package pageapi

// This file finds the latest position without asking all nodes. A node that takes its WAL from another one, its feeder,
// promises in each answer to keep to that feeder for a short time (see Reach). While the promise holds, the node can read
// no further than the greater of
//
//   - what it had spooled when it promised, which matters after a change of feeders, and
//   - what its feeder has spooled now.
//
// A round therefore leaves the node out. Its result counts only if it reaches both bounds, and so is no less than the
// node would have answered when the round began. The client need not know which nodes stream from the primary: any node
// without a promise is asked.

import (
	"context"
	"slices"
	"time"
)

// promise is an answer that named a feeder.
type promise struct {
	Reach
	asked time.Time // before the question was sent, so that the promise ends earlier here than on the node
	dials uint64    // Client.dials at that time
}

// holdsAt allows for clocks whose rates differ by a tenth. It consults the wall clock too, because the monotonic one
// stands still while a machine is suspended.
func (p *promise) holdsAt(now time.Time) bool {
	end := p.asked.Add(p.Promised - p.Promised/10)
	return now.Before(end) && now.Round(0).Before(end)
}

// coveredBy reports whether the answers of other nodes, the furthest first, prove that the node is not ahead of them.
func (p *promise) coveredBy(answers []reach) bool {
	furthest := answers[0]
	i := slices.IndexFunc(answers, func(r reach) bool { return r.n.address == p.Feeder })
	if i < 0 || answers[i].Spooled == 0 || furthest.Branch != p.Branch {
		return false
	}
	return max(p.Spooled, answers[i].Spooled) <= furthest.Readable
}

// askReach is the askFunc of reads. It records the node's promise.
func (c *Client) askReach(ctx context.Context, n *node, branch uint32) (Reach, error) {
	asked, dials := time.Now(), c.dials.Load()
	r, ok := c.question(ctx, n, flagReach, branch)
	if !ok {
		return c.resolveReach(ctx, n, branch)
	}
	if r.Feeder != "" {
		n.promise.Store(&promise{r, asked, dials})
	}
	return r, nil
}

// splitByPromise returns the nodes that a round has to ask, and the promises of the others.
func splitByPromise(nodes []*node, branch uint32) (needed []*node, promises []*promise) {
	now := time.Now()
	usable := func(p *promise) bool {
		if p == nil || !p.holdsAt(now) || (branch != 0 && branch != p.Branch) {
			return false
		}
		return slices.ContainsFunc(nodes, func(n *node) bool { return n.address == p.Feeder })
	}
	for _, n := range nodes {
		if p := n.promise.Load(); usable(p) {
			promises = append(promises, p)
		} else {
			needed = append(needed, n)
		}
	}
	return needed, promises
}

// fewWait is how long the nodes without a promise may take before all are asked.
const fewWait = 100 * time.Millisecond

// furthestOfFew asks the nodes without a promise. Unless proven is set, the caller must ask all.
func (c *Client) furthestOfFew(ctx context.Context, branch uint32) (_ Reach, proven bool) {
	nodes, err := c.anyNodes(Position{Branch: branch})
	if err != nil {
		return Reach{}, false
	}
	needed, promises := splitByPromise(responsive(nodes), branch)
	if len(needed) == 0 || len(promises) == 0 {
		return Reach{}, false
	}
	// With a deadline, a gRPC call could time out on the node before the context ends here, and pass for a refusal.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	limit := time.AfterFunc(fewWait, cancel)
	defer limit.Stop()
	answers, err := c.askReaches(ctx, needed, branch, c.askReach)
	if err != nil {
		return Reach{}, false
	}
	if branch == 0 && answers[0].Branch != c.main.number.Load() { // another node has told of a newer main
		return Reach{}, false
	}
	for _, p := range promises {
		covered := p.coveredBy(answers)
		if !slices.ContainsFunc(needed, func(n *node) bool { return n.address == p.Feeder }) {
			// The feeder has promised too, so this loop bounds its spool as well.
			covered = p.Branch == answers[0].Branch && p.Spooled <= answers[0].Readable
		}
		// A new connection may lead to a node that has forgotten its promise, or to a feeder that has lost WAL.
		if p.dials != c.dials.Load() || !covered {
			return Reach{}, false
		}
	}
	return answers[0].Reach, true
}

package pageapi

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/metadata"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file finds the latest position of a lineage. Each node ingests WAL by itself, so at any moment their readable LSNs
// differ. The latest position is on the newest main that the nodes tell, and no earlier than any responsive node could read
// when the call began. What one client has seen is therefore seen by all, while a node that has it responds. An owner that
// is behind is waited for.
//
// Reads share the search (rounds.go), and leave out nodes that cannot be ahead (promises.go).

// settleWait is how long other nodes may take to say how far they are once one has.
const settleWait = 250 * time.Millisecond

// reach is how far a node is.
type reach struct {
	n *node
	Reach
}

// askFunc asks one node how far it has a lineage.
type askFunc func(ctx context.Context, n *node, branch uint32) (Reach, error)

// resolveReach is the askFunc that uses gRPC.
func (c *Client) resolveReach(ctx context.Context, n *node, branch uint32) (Reach, error) {
	r, err := c.resolveAt(ctx, n, Target{Branch: branch})
	if err != nil {
		return Reach{}, err
	}
	return Reach{Branch: r.Branch, Readable: r.LSN}, nil
}

// responsive returns the nodes that are not suspect, or all if there is none.
func responsive(nodes []*node) []*node {
	healthy := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n.suspect.Load() })
	if len(healthy) == 0 {
		return nodes
	}
	return healthy
}

// reaches asks all nodes that are not suspect how far they are, the furthest first. silent are those that did not say.
func (c *Client) reaches(ctx context.Context, branch uint32, ask askFunc) (list []reach, silent int, err error) {
	var nodes []*node
	list, err = followMove(ctx, c, func() (_ []reach, err error) {
		if nodes, err = c.anyNodes(Position{Branch: branch}); err != nil {
			return nil, err
		}
		return c.askReaches(ctx, responsive(nodes), branch, ask)
	})
	return list, len(nodes) - len(list), err
}

// askReaches returns at least one answer of the given nodes. All are of one lineage, and the furthest comes first.
func (c *Client) askReaches(ctx context.Context, nodes []*node, branch uint32, ask askFunc) ([]reach, error) {
	type answer struct {
		reach
		err error
	}
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make(chan answer, len(nodes))
	for _, n := range nodes {
		started := c.goAsync(func() {
			r, err := ask(asking, n, branch)
			answers <- answer{reach{n, r}, err}
		})
		if !started {
			return nil, errClosed
		}
	}
	list := make([]reach, 0, len(nodes))
	var errs []error
	var late <-chan time.Time
	for pending := slices.Clone(nodes); len(pending) > 0; {
		select {
		case a := <-answers:
			pending = slices.DeleteFunc(pending, func(n *node) bool { return n == a.n })
			if a.err != nil {
				c.blameCall(a.n, a.err)
				errs = append(errs, a.err)
				continue
			}
			a.n.has(branch, a.Readable)
			list = append(list, a.reach)
			if late == nil {
				late = time.After(settleWait)
			}
		case <-late:
			for _, n := range pending {
				c.suspect(n)
			}
			pending = nil
		case <-ctx.Done():
			return nil, worst(append(errs, fromGRPC(pending[0].address, context.Cause(ctx))))
		}
	}
	if len(list) == 0 {
		return nil, worst(errs)
	}
	list = c.ofNewestMain(ctx, list)
	if ctx.Err() != nil { // a node whose answer was cut short is not silent
		return nil, worst(append(errs, fromGRPC(nodes[0].address, context.Cause(ctx))))
	}
	return list, nil
}

// ofNewestMain sorts answers, and drops those of nodes that have not heard yet that main has moved. These mean another
// lineage by it: a lower number after a failover, and a higher one after a return to an earlier server.
func (c *Client) ofNewestMain(ctx context.Context, list []reach) []reach {
	if slices.ContainsFunc(list, func(r reach) bool { return r.Branch != list[0].Branch }) {
		main, _ := c.askMain(ctx) // without an answer, the highest number is taken
		if slices.ContainsFunc(list, func(r reach) bool { return r.Branch == main }) {
			list = slices.DeleteFunc(list, func(r reach) bool { return r.Branch != main })
		}
	}
	slices.SortStableFunc(list, func(a, b reach) int {
		return cmp.Or(cmp.Compare(b.Branch, a.Branch), cmp.Compare(b.Readable, a.Readable))
	})
	newest := list[0].Branch
	return slices.DeleteFunc(list, func(r reach) bool { return r.Branch != newest })
}

// settle gives a position without an LSN the newest one, and main its number. A single node does that itself.
func (c *Client) settle(ctx context.Context, at Position) (Position, error) {
	m, err := c.Map(ctx)
	switch {
	case err != nil || len(m.Nodes) < 2:
		return at, err
	case at.LSN == 0:
		return c.newest(ctx, at.Branch)
	case at.Branch == 0:
		at.Branch, err = c.mainBranch(ctx)
		at.Main = at.Branch != 0
	}
	return at, err
}

// newest is the newest position of a branch that can be read, by its number.
func (c *Client) newest(ctx context.Context, branch uint32) (Position, error) {
	if md, _ := metadata.FromOutgoingContext(ctx); len(md) > 0 { // such as another source, which only gRPC passes on
		return c.newestOfAll(ctx, branch, c.resolveReach)
	}
	return c.rounds.await(ctx, branch)
}

// findNewest is the work of one round.
func (c *Client) findNewest(ctx context.Context, branch uint32) (Position, error) {
	if r, proven := c.furthestOfFew(ctx, branch); proven {
		return Position{Branch: r.Branch, LSN: r.Readable}, nil
	}
	return c.newestOfAll(ctx, branch, c.askReach)
}

func (c *Client) newestOfAll(ctx context.Context, branch uint32, ask askFunc) (Position, error) {
	list, _, err := c.reaches(ctx, branch, ask)
	if err != nil {
		return Position{}, err
	}
	return Position{Branch: cmp.Or(list[0].Branch, branch), LSN: list[0].Readable}, nil
}

// Resolve resolves a target to an LSN, preferring the node that is furthest ahead.
func (c *Client) Resolve(ctx context.Context, t Target) (*Resolution, error) {
	if _, err := c.Map(ctx); err != nil {
		return nil, err
	}
	list, silent, err := c.reaches(ctx, t.Branch, c.resolveReach)
	if err != nil {
		return nil, err
	}
	t.Branch = cmp.Or(list[0].Branch, t.Branch)
	var errs []error
	for _, x := range list {
		r, err := c.resolveAt(ctx, x.n, t)
		switch {
		case err == nil:
			return r, nil
		case CodeOf(err) == NotFound && silent > 0:
			return nil, Errorf(NotFound, "%w (%d of the nodes did not respond, and may have received more WAL)", err, silent)
		case !classify(err).retryable() || ctx.Err() != nil:
			return nil, err
		}
		c.blameCall(x.n, err)
		errs = append(errs, err)
	}
	return nil, worst(errs)
}

// resolveAt asks one node.
func (c *Client) resolveAt(ctx context.Context, n *node, t Target) (*Resolution, error) {
	req := &pb.ResolveTargetRequest{Target: targetToWire(t), AwaitReplay: t.AwaitReplay, RequireLatest: t.RequireLatest, PresumeLost: t.PresumeLost}
	if t.CatchUp > 0 {
		req.CatchUpMs = uint32(min(t.CatchUp, 24*time.Hour).Milliseconds()) + 1
	}
	resp, err := n.pages.ResolveTarget(ctx, req)
	if err != nil {
		return nil, fromGRPC(n.address, err)
	}
	if err := check(n.address, "ResolveTarget", req, unary, resp); err != nil {
		return nil, err
	}
	r := &Resolution{LSN: pg.LSN(resp.Lsn), Note: resp.Note, Branch: resp.Branch, Major: pg.Major(resp.Major)}
	r.Stale = resp.GetStale()
	r.Lagging = resp.Lagging
	for _, e := range resp.Around {
		r.Around = append(r.Around, CommitEntry{
			Start: pg.LSN(e.StartLsn), End: pg.LSN(e.EndLsn), Kind: e.Kind, XID: e.Xid, Time: pg.Timestamp(e.TimeUs), Name: string(e.Name),
		})
	}
	return r, nil
}

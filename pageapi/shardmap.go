package pageapi

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"everpage/cluster/placement"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Epochs order the shard maps of one cluster. A recovered cluster has a new ID and counts from the beginning. The client
// moves to another cluster when no node of its own answers any more. A cluster without a history is no successor of one
// that had one; only a bound client moves there, to report that its position is lost.

var errOtherCluster = errors.New("it now belongs to another cluster")

// shardMap asks the node for its map.
func (n *node) shardMap(ctx context.Context) (*pb.GetShardMapResponse, error) {
	req := &pb.GetShardMapRequest{}
	dials := n.dials.Load()
	resp, err := n.pages.GetShardMap(ctx, req)
	if err != nil {
		return nil, fromGRPC(n.address, err)
	}
	if err := check(n.address, "GetShardMap", req, unary, resp); err != nil {
		return nil, err
	}
	n.sawCluster(dials, resp.Cluster)
	return resp, nil
}

// fetchMap learns a node's map, and returns the newest one that is known then.
func (c *Client) fetchMap(ctx context.Context, n *node) (*placement.Map, error) {
	resp, err := n.shardMap(ctx)
	if err != nil && CodeOf(err) == NotFound && c.lacksSourceAsStranger(ctx, n) {
		return nil, Errorf(Unavailable, "node %s: %w", n.address, errOtherCluster)
	}
	if err != nil {
		return nil, err
	}
	return c.learnMap(ctx, n, resp, false)
}

// clusterID is that of the current map; "" if there is none, or it came without an ID.
func (c *Client) clusterID() string {
	c.adopting.Lock()
	defer c.adopting.Unlock()
	return c.cluster
}

// learnMap keeps the newer of the current map and one that a node has sent. With move, the map of another cluster is
// taken even though nodes of the current one answer.
func (c *Client) learnMap(ctx context.Context, from *node, w *pb.GetShardMapResponse, move bool) (*placement.Map, error) {
	m, err := mapFromWire(w)
	if err != nil {
		return nil, Errorf(Internal, "node %s: %w", from.address, err)
	}
	if err := c.adoptSource(from, w); err != nil {
		return nil, err
	}
	for {
		c.adopting.Lock()
		old, cluster := c.shardMap.Load(), c.cluster
		same := old == nil || w.Cluster == cluster || w.Cluster == "" || (cluster == "" && m.Epoch >= old.Epoch)
		if same || move {
			defer c.adopting.Unlock()
			if !same {
				c.main.forget()
			}
			if w.Cluster != "" {
				c.cluster = w.Cluster
			}
			c.main.saw(w.Main, w.MainEpoch)
			if same && old != nil && old.Epoch >= m.Epoch {
				return old, nil
			}
			c.shardMap.Store(m)
			return m, nil
		}
		c.adopting.Unlock()
		lacksHistory := differ(w.Cluster, cluster) && w.SourceUnused && c.main.number.Load() != 0
		if (lacksHistory && c.bound.Load() == nil) || c.answers(ctx, old, cluster) {
			return nil, Errorf(Unavailable, "node %s: %w", from.address, errOtherCluster)
		}
		if ctx.Err() != nil {
			return nil, fromGRPC(from.address, context.Cause(ctx))
		}
		move = true
	}
}

// answers tells whether any node of a map answers as a member of its cluster.
func (c *Client) answers(ctx context.Context, m *placement.Map, cluster string) bool {
	ctx, cancel := context.WithTimeout(ctx, mapPatience)
	defer cancel()
	var found atomic.Bool
	var asking sync.WaitGroup
	for _, member := range m.Nodes {
		n, err := c.node(member.Address)
		if err != nil {
			continue
		}
		asking.Go(func() {
			if w, err := n.shardMap(ctx); err == nil && w.Cluster == cluster {
				found.Store(true)
				cancel()
			}
		})
	}
	asking.Wait()
	return found.Load()
}

// member tells whether the current map has a node.
func (c *Client) member(n *node) bool {
	m := c.shardMap.Load()
	return m != nil && slices.ContainsFunc(m.Nodes, func(x placement.Node) bool { return x.Address == n.address })
}

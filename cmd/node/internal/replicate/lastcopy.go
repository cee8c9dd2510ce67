package replicate

// This file keeps the last copy of a shard from being deleted while the shard map overstates what others have.
//
// The map has one role for all lineages. When a further history begins, the node that takes the base backup becomes the
// only full replica of every shard, although it may lack the older histories, and their holders become joining. The
// planner may take a shard from those holders before anyone has copied it. In a source with several histories, a copy
// is therefore given up only on evidence from the remaining replicas or the object store.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/inventory"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
)

// probeTimeout is how long a node may take to show that it has a shard.
const probeTimeout = 10 * time.Second

// Copies finds out where the shards of a source really are.
type Copies struct {
	Cluster *cluster.Cluster
	Store   *chunk.Store // nil if this node does not run the source; then only other nodes give evidence
	Peers   *peer.Peers
}

// CheckRedundant fails if a node may have the last copy of a shard.
func (c Copies) CheckRedundant(ctx context.Context, node string) error {
	for shard := range placement.Shard(len(c.Cluster.State().Map)) {
		if err := c.checkShard(ctx, node, shard); err != nil {
			return err
		}
	}
	return nil
}

// checkShard checks all lineages together, because a lineage needs the pages of its ancestors.
func (c Copies) checkShard(ctx context.Context, node string, shard placement.Shard) error {
	s := c.Cluster.State()
	if !s.Follow.Several {
		return nil
	}
	for _, branch := range c.lineages(s) {
		if c.inObjectStore(s, branch, shard) {
			continue
		}
		replaced := slices.ContainsFunc(s.Map[shard].Replicas, func(r placement.Replica) bool {
			return r.Node != node && c.has(ctx, r.Node, branch, shard)
		})
		if !replaced && !c.lacks(ctx, node, branch, shard) {
			return fmt.Errorf("no other running replica has shard %d of lineage %d yet", shard, branch)
		}
	}
	return ctx.Err()
}

func (c Copies) lineages(s *cluster.State) (numbers []uint32) {
	if c.Store != nil {
		return inventory.Here(s, c.Store)
	}
	for _, b := range s.Branches {
		if b.Imported {
			numbers = append(numbers, b.Number)
		}
	}
	return numbers
}

// inObjectStore reports whether the backup has a shard. That of main always lags, but its replicas have the rest.
func (c Copies) inObjectStore(s *cluster.State, branch uint32, shard placement.Shard) bool {
	if c.Store == nil {
		return false
	}
	manifest, ok := s.Manifest(branch, shard)
	progress, _ := c.Store.Progress(branch)
	growing := branch == s.Main && s.Follow.HasPrimary() && !s.Beginning()
	return ok && (growing || manifest.LSN >= progress.Readable)
}

// has reports whether a node has a complete copy of a shard.
func (c Copies) has(ctx context.Context, node string, branch uint32, shard placement.Shard) bool {
	return c.probe(ctx, node, branch, shard) == nil
}

// lacks reports whether a node says that it has no complete copy. A node that does not answer neither has nor lacks one.
func (c Copies) lacks(ctx context.Context, node string, branch uint32, shard placement.Shard) bool {
	err := c.probe(ctx, node, branch, shard)
	return errors.Is(err, chunk.ErrNotHere) || pageapi.CodeOf(err) == pageapi.NotFound
}

func (c Copies) probe(ctx context.Context, node string, branch uint32, shard placement.Shard) error {
	if node == c.Cluster.ID() && c.Store != nil {
		if !c.Store.Coverage(branch, shard).Complete {
			return chunk.ErrNotHere
		}
		return nil
	}
	if alive, _ := c.Cluster.Alive(node); !alive {
		return errors.New("the node is down")
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return c.Peers.ProbeShard(ctx, c.Cluster.PageAddress(node), branch, shard, 0)
}

// formerHolders returns the addresses of the nodes that have kept a shard that is no longer assigned to them.
func (c Copies) formerHolders(ctx context.Context, branch uint32, shard placement.Shard) (addresses []string) {
	s := c.Cluster.State()
	if !s.Follow.Several {
		return nil
	}
	for _, node := range s.Nodes {
		if node.ID != c.Cluster.ID() && s.Map[shard].Replica(node.ID) == nil && c.has(ctx, node.ID, branch, shard) {
			addresses = append(addresses, c.Cluster.PageAddress(node.ID))
		}
	}
	return addresses
}

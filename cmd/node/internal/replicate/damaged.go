package replicate

// This file lets a replica do without a lineage whose backup is damaged, if no node could supply it either. The node then
// reads the lineage's intact pages from the object store, as the other replicas do.

import (
	"context"
	"fmt"

	"everpage/cluster/placement"
)

// staysInStore reports whether only proven damage keeps a shard from being filled from the object store.
func (n *Replicas) staysInStore(ctx context.Context, branch uint32, p placement.Place) bool {
	return n.opt.Damaged != nil && n.backupReaches(branch, p) && n.opt.Damaged(ctx, branch, p.Shard)
}

// checkNoBetterCopy fails if another replica may have pages of a shard that its backup has lost. Once this node is a full
// replica, the cluster may take the shard from that one.
func (n *Replicas) checkNoBetterCopy(ctx context.Context, branch uint32, shard placement.Shard) error {
	s := n.cluster.State()
	progress := n.peers.Progress(ctx, n.cluster)
	for _, other := range s.Nodes {
		if other.ID == n.cluster.ID() || s.Map[shard].Replica(other.ID) == nil {
			continue
		}
		// A node denies having a shard of which it has evicted a single chunk.
		mayHaveChunks := progress[other.ID] == nil || progress[other.ID].GetBudget().GetEvictedChunks() > 0
		if mayHaveChunks || !n.copies.lacks(ctx, other.ID, branch, shard) {
			return fmt.Errorf("its backup is damaged, and node %s may have the only intact copy of some pages", other.Name)
		}
	}
	return nil
}

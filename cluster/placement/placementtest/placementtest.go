// Package placementtest makes shard maps for tests.
package placementtest

import "everpage/cluster/placement"

// Single returns the map of a cluster of one node, which keeps every shard.
func Single(n placement.Node, shards, segmentBlocks uint32) *placement.Map {
	m := &placement.Map{Epoch: 1, SegmentBlocks: segmentBlocks, Nodes: []placement.Node{n}, Replicas: make([][]int, shards)}
	for i := range m.Replicas {
		m.Replicas[i] = []int{0}
	}
	return m
}

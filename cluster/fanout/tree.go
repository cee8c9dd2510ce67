// Package fanout divides the work on a source's WAL among its hosts: who passes it on to whom, and who archives how
// much of it. All of it is pure. Each node lays out the tree from its own view of the cluster, and nothing is stored.
package fanout

import (
	"cmp"
	"slices"
)

// maxFed is the number of nodes that one node feeds at most.
const maxFed = 2

// Node is a host of the source.
type Node struct {
	ID    string
	Alive bool
	Slot  bool // it is meant to stream from the primary
}

// Tree says which node feeds which. Its roots are the live nodes with slots.
type Tree struct {
	nodes  []Node
	feeder map[string]string
	fed    map[string][]string
	depth  map[string]int
}

// Lay lays out the shallowest tree. nodes must be in an order on which all views agree. A node's feeder either has a
// slot or precedes it, so the nodes without slots form no cycle even if they disagree on who is alive.
func Lay(nodes []Node) Tree {
	t := Tree{nodes: nodes, feeder: map[string]string{}, fed: map[string][]string{}, depth: map[string]int{}}
	feeders := t.Roots()
	if len(feeders) == 0 {
		return t
	}
	for _, n := range nodes {
		if n.Alive && !n.Slot {
			t.attach(n.ID, slices.MinFunc(feeders, t.compareFeeders))
			feeders = append(feeders, n.ID)
		}
	}
	return t
}

func (t Tree) attach(id, feeder string) {
	t.feeder[id] = feeder
	t.fed[feeder] = append(t.fed[feeder], id)
	t.depth[id] = t.depth[feeder] + 1
}

// compareFeeders prefers a node that has room for another, then one near the primary, and then one that feeds few.
func (t Tree) compareFeeders(x, y string) int {
	surplus := func(id string) int { return max(0, len(t.fed[id])+1-maxFed) }
	return cmp.Or(surplus(x)-surplus(y), t.depth[x]-t.depth[y], len(t.fed[x])-len(t.fed[y]))
}

// Roots returns the live nodes with slots.
func (t Tree) Roots() (ids []string) {
	for _, n := range t.nodes {
		if n.Alive && n.Slot {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// Feeder returns the node that is meant to feed another, or "" if there is none.
func (t Tree) Feeder(id string) string { return t.feeder[id] }

// Depth returns the number of hops from a root to a node.
func (t Tree) Depth(id string) int { return t.depth[id] }

// Chain returns the number of hops on the longest path from a root that includes a node.
func (t Tree) Chain(id string) int {
	hops := t.depth[id]
	for _, child := range t.fed[id] {
		hops = max(hops, t.Chain(child))
	}
	return hops
}

// Precedes reports whether x comes before y in the order that prevents cycles.
func (t Tree) Precedes(x, y string) bool { return t.index(x) < t.index(y) }

func (t Tree) index(id string) int {
	return slices.IndexFunc(t.nodes, func(n Node) bool { return n.ID == id })
}

// Candidates returns the nodes that a node may follow: its own feeder, and then the substitutes, the best first. Nodes
// with slots that seem to be down come last, since gossip may be wrong.
func (t Tree) Candidates(id string) []string {
	var own, substitutes, down []string
	position := t.index(id)
	for i, n := range t.nodes {
		switch {
		case n.ID == id:
		case n.ID == t.feeder[id]:
			own = append(own, n.ID)
		case n.Slot && !n.Alive:
			down = append(down, n.ID)
		case n.Slot, n.Alive && i < position:
			substitutes = append(substitutes, n.ID)
		}
	}
	if slices.Index(t.fed[t.feeder[id]], id) > 0 { // two nodes that lose their feeder should not turn to the same one
		slices.Reverse(substitutes)
	}
	slices.SortStableFunc(substitutes, t.compareFeeders)
	return slices.Concat(own, substitutes, down)
}

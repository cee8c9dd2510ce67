package placement

import (
	"cmp"
	"slices"
)

// Role is the state of a replica.
type Role string

// The roles of a replica.
const (
	Joining Role = "joining" // ingests new versions while older ones are being copied
	Full    Role = "full"
	Leaving Role = "leaving" // serves like a full replica until it is replaced
)

// Complete reports whether a replica in this role has all data and can serve clients.
func (r Role) Complete() bool { return r == Full || r == Leaving }

// NodeState is the desired or observed state of a node.
type NodeState string

// The states of a node. A committed layout has only Active and Draining; the planner's caller marks failed nodes as
// Dead.
const (
	Active   NodeState = "active"
	Draining NodeState = "draining" // its replicas serve until they have moved
	Dead     NodeState = "dead"     // unreachable beyond the timeout; its replicas count as lost
)

// Replica is a node that keeps a place.
type Replica struct {
	Node  string // id
	Role  Role
	Since uint64 // the place's epoch when it was added; distinguishes earlier replicas on the same node
}

// Assignment lists the replicas of a place, in order of preference. The first replica that is full is the primary: it
// uploads backups.
type Assignment struct {
	Epoch    uint64 // increases with every change
	Replicas []Replica
}

// Replica returns the node's replica, nil if it has none.
func (a Assignment) Replica(node string) *Replica {
	for i := range a.Replicas {
		if a.Replicas[i].Node == node {
			return &a.Replicas[i]
		}
	}
	return nil
}

// Full lists the nodes whose replica is full, in order of preference.
func (a Assignment) Full() []string { return a.nodes(func(r Role) bool { return r == Full }) }

// Serving lists the nodes that clients may be sent to, in order of preference: the full replicas, then those that
// leave.
func (a Assignment) Serving() []string {
	return append(a.Full(), a.nodes(func(r Role) bool { return r == Leaving })...)
}

func (a Assignment) nodes(want func(Role) bool) []string {
	var out []string
	for _, r := range a.Replicas {
		if want(r.Role) {
			out = append(out, r.Node)
		}
	}
	return out
}

// Place is the unit of replication: a shard, or one chunk of it that has replicas of its own.
type Place struct {
	Shard Shard
	Chunk Chunk // zero: the shard, without the chunks that have replicas of their own
}

// Override gives one chunk, on every lineage, replicas of its own instead of its shard's.
type Override struct {
	Chunk  Chunk
	Pinned bool // placed manually; Plan does not undo it
	Assignment
}

// Member is a node of the cluster as placement sees it.
type Member struct {
	ID, Name string
	Zone     string
	State    NodeState
	Silent   bool // currently unreachable; receives no new replicas
}

// Layout is the full replicated map of places to nodes and roles. It is immutable: each transition returns a new Layout
// that shares the unchanged parts.
type Layout struct {
	Epoch    uint64 // increases with every change
	Replicas int    // wanted of each place; 0: as many as there are active nodes, at most MaxReplicas
	Members  []Member
	Shards   []Assignment
	Chunks   []Override // by chunk
}

// MaxReplicas caps the default number of replicas.
const MaxReplicas = 3

// Member finds a node by id, nil if there is none.
func (l *Layout) Member(id string) *Member {
	i := slices.IndexFunc(l.Members, func(m Member) bool { return m.ID == id })
	if i < 0 {
		return nil
	}
	return &l.Members[i]
}

// Want returns how many replicas each place is to have now: never more than there are active nodes.
func (l *Layout) Want() int {
	active := 0
	for _, m := range l.Members {
		if m.State == Active {
			active++
		}
	}
	return l.wanted(active)
}

// wanted is how many replicas each place is to have with so many nodes to keep them.
func (l *Layout) wanted(nodes int) int {
	want := cmp.Or(l.Replicas, MaxReplicas)
	return max(1, min(want, nodes))
}

// Override finds the replicas that a chunk has of its own, nil if it has none.
func (l *Layout) Override(c Chunk) *Override {
	i, ok := slices.BinarySearchFunc(l.Chunks, c, func(o Override, c Chunk) int { return o.Chunk.Compare(c) })
	if !ok {
		return nil
	}
	return &l.Chunks[i]
}

// Assignment returns the replicas of a place, or nil if it does not exist.
func (l *Layout) Assignment(p Place) *Assignment {
	if p.Chunk != (Chunk{}) {
		if o := l.Override(p.Chunk); o != nil {
			return &o.Assignment
		}
		return nil
	}
	if int(p.Shard) >= len(l.Shards) {
		return nil
	}
	return &l.Shards[p.Shard]
}

// Of returns the assignment that applies to a chunk: its own, or its shard's.
func (l *Layout) Of(c Chunk) *Assignment {
	if o := l.Override(c); o != nil {
		return &o.Assignment
	}
	return &l.Shards[ShardOf(c, uint32(len(l.Shards)))]
}

// Compare orders chunks by relation, fork and segment.
func (c Chunk) Compare(o Chunk) int {
	return cmp.Or(c.RelFileLocator.Compare(o.RelFileLocator), cmp.Compare(c.Fork, o.Fork), cmp.Compare(c.Segment, o.Segment))
}

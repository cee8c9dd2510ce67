package placement

import "fmt"

// Load is the cost of one replica to its node.
type Load struct {
	Bytes  uint64
	Work   uint64 // pages read per second, or any other uniform measure
	Writes uint64 // versions written per second
}

// Usage holds measured loads. Missing entries count as zero; with none, replicas are balanced by count.
type Usage struct {
	Shards []Load         // by shard, with all chunks of it
	Chunks map[Chunk]Load // the chunks that stand out
	// Feeding is what passing WAL on to others costs a node, by ID. Its unit is the cost of storing all writes once.
	Feeding map[string]float64
}

// Policy bounds what a plan does.
type Policy struct {
	PerNode int     // maximum concurrent moves per node
	Total   int     // maximum concurrent moves in all
	Slack   float64 // tolerated imbalance between two nodes, as a fraction of the mean

	// Apart is the fraction of a node's mean bytes or work above which a chunk gets dedicated replicas, if it also
	// reaches the minimum. At half that load, it returns to its shard. 0 disables splitting.
	Apart    float64
	MinBytes uint64
	MinWork  uint64
}

// DefaultPolicy returns a conservative policy, because moves copy data and compete with reads and ingest.
func DefaultPolicy() Policy {
	return Policy{PerNode: 2, Total: 64, Slack: 0.15, Apart: 0.25, MinBytes: 4 << 30, MinWork: 2000}
}

// Kind is the type of a move.
type Kind string

// The kinds of moves. Only MoveAdd carries data.
const (
	MoveAdd       Kind = "add"     // add a replica on Node; Replaces, if set, leaves once it is full
	MoveRemove    Kind = "remove"  // remove the replica on Node
	CancelRemoval Kind = "stay"    // Node no longer leaves
	MovePrefer    Kind = "prefer"  // Node is asked first, and is the primary
	MoveSplit     Kind = "split"   // the chunk gets replicas of its own
	MoveUnsplit   Kind = "unsplit" // the chunk goes back to its shard
)

// Move is one planned change to a layout.
type Move struct {
	Kind     Kind
	Place    Place
	Epoch    uint64 // of the place, or of the shard where it is to be split, as the plan saw it
	Node     string // id
	Replaces string // id
	Bytes    uint64 // amount of data to copy
	Why      string
}

func (m Move) String() string {
	s := fmt.Sprintf("%s %s", m.Kind, m.Place)
	if m.Node != "" {
		s += " " + m.Node
	}
	if m.Replaces != "" {
		s += " for " + m.Replaces
	}
	return s + ": " + m.Why
}

// Plan returns moves toward the desired layout: every place has the wanted number of replicas, on active nodes, spread
// over all zones, and balanced by count, bytes, work and writes. Call it again whenever the layout or the usage
// changes; it infers the moves in flight from the layout.
//
// Plan is deterministic. Each rebalancing move reduces the sum of squares of the nodes' loads, so plans converge under
// constant usage. Differences within the policy's slack cause no moves, so small fluctuations are ignored. No place
// appears twice, so the moves can be proposed in any order, and rejecting one does not affect the others.
func Plan(l *Layout, u Usage, policy Policy) []Move {
	p := newPlanner(l, u, policy)
	if p.active == 0 {
		return nil
	}
	p.tidy()
	waiting := p.repair()
	p.apart()
	p.spreadZones()
	if !waiting { // what is lost comes before what is merely uneven
		p.balance()
	}
	p.orderPreferences()
	return p.moves
}

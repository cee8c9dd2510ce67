package fanout

// This file estimates what each node spends on a source, and evens that out with the archiving of WAL. It uses no
// measured CPU time, which would change with each decision and so cause the next.

import (
	"maps"
	"slices"

	"everpage/cluster/placement"
)

// These are seconds of CPU time for a GB of WAL, from profiles of the benchmark's shop. Only their ratios matter.
const (
	fedCost     = 1.0  // of receiving it from a node instead of the primary
	feedCost    = 2.2  // of passing it on to one node
	storeCost   = 5.0  // of storing its pages once
	exportCost  = 7.0  // of uploading those as layers
	archiveCost = 11.0 // of archiving it
	leadCost    = 3.0  // of what only the leader does: Raft, and the uploads of incomplete segments
)

// These consecutive Fibonacci numbers spread each node's turns evenly over a round. A short run of segments is then
// shared like a long one, and a small change of the loads moves few turns.
const (
	turnStride    = 144
	turnsPerRound = 233
)

// Loads is what nodes spend on a GB of WAL, by ID, without archiving and without what all of them spend alike.
type Loads map[string]float64

// Loads returns what the tree costs each live node.
func (t Tree) Loads() Loads {
	loads := Loads{}
	for _, n := range t.nodes {
		if !n.Alive {
			continue
		}
		loads[n.ID] = feedCost * float64(len(t.fed[n.ID]))
		if !n.Slot {
			loads[n.ID] += fedCost
		}
	}
	return loads
}

// AddPages adds the cost of their replicas to the nodes in l. writes has a rate for each shard; while all are zero, the
// shards count equally.
func (l Loads) AddPages(shards []placement.Assignment, writes []float64) {
	var total float64
	for _, rate := range writes {
		total += rate
	}
	for i, shard := range shards {
		share := 1 / float64(len(shards))
		if total > 0 && len(writes) == len(shards) {
			share = writes[i] / total
		}
		for _, r := range shard.Replicas {
			l.add(r.Node, storeCost*share)
		}
		if full := shard.Full(); len(full) > 0 {
			l.add(full[0], exportCost*share)
		}
	}
}

// AddLeader adds the cost of leading to a node in l.
func (l Loads) AddLeader(id string) { l.add(id, leadCost) }

func (l Loads) add(id string, cost float64) {
	if _, ok := l[id]; ok {
		l[id] += cost
	}
}

// level returns the load that the least busy nodes reach if they divide further work so that they end up equal.
func (l Loads) level(work float64) (level float64) {
	for i, load := range slices.Sorted(maps.Values(l)) {
		if i > 0 && load >= level {
			break
		}
		work += load
		level = work / float64(i+1)
	}
	return level
}

// Turns returns a round of turns at archiving a segment. Each node has as many as raise it to a common level, and one
// that is above that level has none.
func (l Loads) Turns() []string {
	if len(l) == 0 {
		return nil
	}
	level := l.level(archiveCost)
	ids := slices.Sorted(maps.Keys(l))
	ends := make([]float64, len(ids)) // the shares, laid end to end from 0 to 1
	var sum float64
	for i, id := range ids {
		sum += max(0, level-l[id]) / archiveCost
		ends[i] = sum
	}
	turns := make([]string, turnsPerRound)
	for i := range turns {
		point := (float64(i*turnStride%turnsPerRound) + 0.5) / turnsPerRound
		owner, _ := slices.BinarySearch(ends, point)
		turns[i] = ids[owner]
	}
	return turns
}

// Excess returns the part of each load that archiving, if there is any, cannot even out. Its unit is the mean cost of
// one of so many replicas of all pages.
func (l Loads) Excess(archived bool, replicas int) map[string]float64 {
	level := l.level(0)
	unit := storeCost
	if archived {
		level = l.level(archiveCost)
		unit += exportCost / float64(replicas)
	}
	excess := map[string]float64{}
	for id, load := range l {
		if load > level {
			excess[id] = (load - level) / unit
		}
	}
	return excess
}

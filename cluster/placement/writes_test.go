package placement

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// All busy shards start on one node. They are spread, and then stay where they are while their load fluctuates.
func TestBusyShardsAreSpreadAndStay(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 2))
		s := newSimulation(t, seed, 6, 1, 64, 1)
		var busy []int
		for i, a := range s.l.Shards {
			if a.Replicas[0].Node == "n0000" && len(busy) < 4 {
				busy = append(busy, i)
				s.u.Shards[i].Writes = 10_000
			} else {
				s.u.Shards[i].Writes = r.Uint64N(500)
			}
		}
		s.settle()
		nodes := map[string]bool{}
		for _, i := range busy {
			nodes[s.l.Shards[i].Replicas[0].Node] = true
		}
		if len(nodes) != len(busy) {
			t.Errorf("seed %d: %d busy shards are on %d nodes", seed, len(busy), len(nodes))
		}

		mean := slices.Clone(s.u.Shards)
		late := 0
		for round := range 200 {
			for i := range mean {
				s.u.Shards[i].Writes = mean[i].Writes * (95 + r.Uint64N(11)) / 100
			}
			s.settle()
			if round >= 100 {
				late += s.moves
			}
		}
		if late > 2 {
			t.Errorf("seed %d: %d moves in the second hundred of fluctuations", seed, late)
		}
	}
}

// However much feeding costs, the feeders get fewer writes, no disk gets much fuller, and no shard moves back.
func TestFeedersGetFewerWrites(t *testing.T) {
	for _, seed := range []uint64{0, 1, 2, 3, 28} {
		r := rand.New(rand.NewPCG(seed, 3))
		nodes := []int{6, 12}[seed%2]
		s := newSimulation(t, seed, nodes, 1, 64, []int{1, 3}[seed/2%2])
		for i := range s.u.Shards {
			s.u.Shards[i] = Load{Bytes: 1 << 30, Writes: 500 + r.Uint64N(1000)}
		}
		s.settle()
		s.u.Feeding = map[string]float64{"n0000": 5, "n0001": 5, "n0002": 5}
		s.settle()
		s.check()
		var all, onFeeders float64
		for i, a := range s.l.Shards {
			for _, replica := range a.Replicas {
				all += float64(s.u.Shards[i].Writes)
				if s.u.Feeding[replica.Node] > 0 {
					onFeeders += float64(s.u.Shards[i].Writes)
				}
			}
		}
		if share := onFeeders / 3 / (all / float64(nodes)); share > 0.85 {
			t.Errorf("seed %d: a feeder has %.2f of the mean writes", seed, share)
		}
		for node, bytes := range s.bytes() {
			if share := float64(bytes>>30) * float64(nodes) / float64(64*s.l.Want()); share > 1.35 {
				t.Errorf("seed %d: %s has %.2f of the mean bytes", seed, node, share)
			}
		}
		s.checkNoReturns(r)
	}
}

// checkNoReturns lets the writes fluctuate, and fails if a shard returns to a node that it has left.
func (s *simulation) checkNoReturns(r *rand.Rand) {
	mean := slices.Clone(s.u.Shards)
	left := make([][]string, len(mean))
	for range 200 {
		before := slices.Clone(s.l.Shards)
		for i := range mean {
			s.u.Shards[i].Writes = mean[i].Writes * (95 + r.Uint64N(11)) / 100
		}
		s.settle()
		for i, a := range s.l.Shards {
			now := a.Full()
			stays := func(node string) bool { return slices.Contains(now, node) }
			if slices.ContainsFunc(left[i], stays) {
				s.tb.Fatalf("shard %d has left %v, and is on %v", i, left[i], now)
			}
			left[i] = append(left[i], slices.DeleteFunc(before[i].Full(), stays)...)
		}
	}
}

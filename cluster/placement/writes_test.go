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

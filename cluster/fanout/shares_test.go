package fanout

import (
	"maps"
	"math"
	"strings"
	"testing"

	"everpage/cluster/placement"
)

func TestTurnsEvenOutTheLoads(t *testing.T) {
	loads := Loads{"a": 9, "b": 4, "c": 2, "d": 1}
	shares := map[string]float64{"a": 0, "b": 2.0 / 11, "c": 4.0 / 11, "d": 5.0 / 11}
	turns := strings.Repeat(strings.Join(loads.Turns(), ""), 2)
	if strings.Contains(turns, "a") {
		t.Error("the busiest node archives")
	}
	for _, length := range []int{13, 64, turnsPerRound} {
		for start := range turnsPerRound {
			for id, share := range shares {
				got := strings.Count(turns[start:start+length], id)
				if math.Abs(float64(got)-share*float64(length)) > 2.5 {
					t.Fatalf("%s has %d of the %d turns from %d on", id, got, length, start)
				}
			}
		}
	}
	if got := (Loads{}).Turns(); got != nil {
		t.Errorf("without nodes: %v", got)
	}
}

func TestLeaderHasFewerTurns(t *testing.T) {
	loads := lay("A B C").Loads()
	loads.AddLeader("B")
	turns := strings.Join(loads.Turns(), "")
	leader, other := strings.Count(turns, "B"), strings.Count(turns, "A")
	if 2*leader > other {
		t.Errorf("the leader has %d turns, and another node %d", leader, other)
	}
}

func TestLoadsFollowFeedingAndPages(t *testing.T) {
	shards := []placement.Assignment{
		{Replicas: []placement.Replica{{Node: "A", Role: placement.Joining}, {Node: "b", Role: placement.Full}}},
		{Replicas: []placement.Replica{{Node: "c", Role: placement.Full}, {Node: "d", Role: placement.Full}}},
	}
	for _, c := range []struct {
		writes []float64
		want   Loads
	}{
		{[]float64{0, 0}, Loads{"A": 6.9, "b": 7, "c": 7}},
		{[]float64{30, 10}, Loads{"A": 8.15, "b": 10, "c": 4}},
	} {
		loads := lay("A b c d-").Loads()
		loads.AddPages(shards, c.writes)
		if !maps.EqualFunc(loads, c.want, func(x, y float64) bool { return math.Abs(x-y) < 1e-9 }) {
			t.Errorf("with the writes %v: %v, want %v", c.writes, loads, c.want)
		}
	}
}

package inventory

import (
	"math"
	"slices"
	"testing"
	"time"

	"everpage/cluster/placement"
)

func TestWriteRatesDescribeTheBusyHours(t *testing.T) {
	u := newUsage(2, 131072)
	shards := []placement.Assignment{{Replicas: []placement.Replica{{Node: "a"}}}, {Replicas: []placement.Replica{{Node: "b"}}}}
	counts := make([]uint64, 2)
	for _, c := range []struct {
		name      string
		lasts     time.Duration
		perSecond [2]uint64
		shareOfA  float64
	}{
		{"no writes", time.Hour, [2]uint64{}, 0},
		{"a day", 8 * time.Hour, [2]uint64{3000, 1000}, 0.75},
		{"a quiet night", 12 * time.Hour, [2]uint64{0, 1}, 0.75},
		{"a short burst", UsageEvery, [2]uint64{0, 2000}, 0.72},
		{"another load", time.Hour, [2]uint64{400, 3600}, 0.1},
	} {
		for range c.lasts / UsageEvery {
			for i, rate := range c.perSecond {
				counts[i] += rate * uint64(UsageEvery/time.Second)
			}
			u.look(u.at.Add(UsageEvery), slices.Clone(counts))
		}
		if got := u.WriteShares(shards)["a"]; !(math.Abs(got-c.shareOfA) < 0.02) {
			t.Errorf("after %s the share is %.2f, want %.2f", c.name, got, c.shareOfA)
		}
	}
	if got := u.Report()[placement.Place{Shard: 1}].Writes; got < 3500 || got > 3600 {
		t.Errorf("it reports %d writes a second, want about 3600", got)
	}
}

package main

import (
	"os"
	"strings"
	"testing"
)

func TestScalingIsCurrent(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/" + scalingPage)
	if err != nil {
		t.Fatal(err)
	}
	want, err := mustRead(t, ".").fillScaling(string(page))
	if err != nil {
		t.Fatal(err)
	}
	if string(page) != want {
		t.Error("docs/reference/scaling.md does not match results.json: run make reports")
	}
}

// The floor of twelve is 2 + (3×6 + 12)/12 = 4.5 of a single node's 20 seconds.
func TestScalingTables(t *testing.T) {
	costs := scalingCosts{WAL: 2, Pages: 6, Uploads: 12, Clusters: []clusterCost{{Nodes: 12, Busiest: 8, Mean: 6, Read: 3.3e-6}}}
	got := costs.costTables() + costs.capacityTable()
	for _, want := range []string{"| 12 | 8.0 s (0.40×) | 6.0 s (0.30×) | 4.5 s (0.23×) |", "| 12 | 500 | 1,200,000 |"} {
		if !strings.Contains(got, want) {
			t.Errorf("the tables lack %s:\n%s", want, got)
		}
	}
}

// Work that falls into one period of rest is not subtracted as a fixed cost.
func TestFurtherGB(t *testing.T) {
	n := &served{}
	r := spreadRun{
		restBefore: period{seconds: 32, cpu: map[*served]float64{n: 1}},
		load:       period{seconds: 128, wal: 2e9, cpu: map[*served]float64{n: 24}},
		restAfter:  period{seconds: 32, cpu: map[*served]float64{n: 5}},
	}
	further, whole := r.secondsPerGB(&servedCluster{nodes: []*served{n}})
	if further[0] != 10 || whole[0] != 12 {
		t.Errorf("got %v and %v seconds, want 10 and 12", further, whole)
	}
}

// Commits that are quick because the reload has not yet taken effect do not count as usual.
func TestUntilUsual(t *testing.T) {
	times := series{1, 48, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 30}
	if got := untilUsual(times, 1); got != 53 {
		t.Errorf("got %v ms, want two commits and their pauses", got)
	}
}

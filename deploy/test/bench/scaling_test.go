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

// The busiest of twelve costs 2 + 1 + 9×1 + 3×2 + (3×4 + 12)/12 = 20 units.
func TestCapacity(t *testing.T) {
	units := roleCost{Commit: 1e-6, GB: 1}.times
	costs := roleCosts{Slot: units(2), Leading: units(1), Member: units(1), Feeding: units(2), Pages: units(4), Uploads: units(12), Synchronous: units(80)}
	const want = "| 12 | 0.00 | 200 | 600 | 200,000 | 40,000 | 1,200,000 |"
	if got := costs.capacityTable(41e-6); !strings.Contains(got, want) {
		t.Errorf("the table lacks %s:\n%s", want, got)
	}
}

// Commits that are quick because the reload has not yet taken effect do not count as usual.
func TestUntilUsual(t *testing.T) {
	times := series{1, 48, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 30}
	if got := untilUsual(times, 1); got != 53 {
		t.Errorf("got %v ms, want two commits and their pauses", got)
	}
}

package doctor

import "testing"

func TestFaultsOfThePrimaryPrecedeThoseOfTheClocks(t *testing.T) {
	for _, check := range []string{"primary", "commits", "base backup", "failover", "kept files"} {
		faults := Faults([]Result{{Faults: []Fault{{Check: "clocks"}}}, {Faults: []Fault{{Check: check}}}})
		if faults[0].Check != check {
			t.Errorf("a fault of %q comes after one of the clocks", check)
		}
	}
}

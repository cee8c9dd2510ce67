package main

import (
	"testing"

	"everpage/cmd/rows/undo/report"
)

func TestOfferNamesRenames(t *testing.T) {
	for renames, want := range []string{"2 replaced definitions", "1 replaced definition and 1 rename", "2 renames"} {
		steps := optionalSteps("everpage undo", undone{Report: &report.Report{Redefined: []string{"a", "b"}, Renames: renames}})
		if got := steps[0].text; got != "To also revert "+want+":" {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

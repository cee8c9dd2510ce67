package remedy

import (
	"slices"
	"testing"

	"everpage/cmd/rows/undo/report"
)

func TestChoiceOfOffers(t *testing.T) {
	skips := report.Effect{Skipped: 1}
	kinds := map[string]candidate{
		"merge":          {},
		"skip":           {effect: skips},
		"add back, skip": {proposal: proposal{mayAlterLaterWork: true}, effect: skips},
		"empty":          {proposal: proposal{mayAlterLaterWork: true}},
	}
	for _, c := range []struct{ found, want []string }{
		{[]string{"skip", "skip", "merge"}, []string{"merge", "skip", "skip"}},
		{[]string{"empty", "skip"}, []string{"skip", "empty"}},
		{[]string{"skip", "skip", "add back, skip", "add back, skip"}, []string{"skip", "skip", "add back, skip"}},
		{[]string{"skip", "skip", "add back, skip", "empty"}, []string{"skip", "skip", "empty"}},
	} {
		var candidates []candidate
		for _, name := range c.found {
			found := kinds[name]
			found.premises = []string{name}
			candidates = append(candidates, found)
		}
		var got []string
		for _, chosen := range choose(candidates) {
			got = append(got, chosen.premises[0])
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("of %q, got %q, want %q", c.found, got, c.want)
		}
	}
}

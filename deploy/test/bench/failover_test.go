package main

import (
	"strings"
	"testing"
)

// An outage that outlasts the limit gets neither a time nor a ratio.
func TestUnendedOutage(t *testing.T) {
	for want, times := range map[string]outageTimes{
		"Patroni: 4.00 s | 0.50×":                                       {seconds: series{4}},
		"Patroni: none within 90 s | ":                                  {unended: 3},
		"Patroni: none within 90 s in 2 of 3 runs, otherwise 4.00 s | ": {seconds: series{4}, unended: 2},
	} {
		line := row{Ours: of("Everpage", "s", 2), Baseline: new(times.summary("Patroni"))}
		if got := strings.Join(line.cells()[2:4], " | "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

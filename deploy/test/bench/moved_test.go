package main

import (
	"strings"
	"testing"
)

// TestMoved: what is within the noise of either run has not moved, and what only one of them measured is not told.
func TestMoved(t *testing.T) {
	run := func(ratios map[string][]float64) *report {
		r := &report{Parts: []section{{Part: "node"}}}
		for _, what := range []string{"steady", "noisy", "faster", "only here"} {
			if v := ratios[what]; v != nil {
				r.compare(what, "", true, "", of("ours", "MB/s", v...), of("peer", "MB/s", 10, 10, 10))
			}
		}
		return r
	}
	old := run(map[string][]float64{"steady": {20, 20, 20}, "noisy": {10, 20, 30}, "faster": {20, 20, 21}})
	now := run(map[string][]float64{"steady": {20, 20.5, 21}, "noisy": {29, 30, 31}, "faster": {29, 30, 31}, "only here": {1, 1, 1}})
	got := strings.Join(now.moved(old), "\n")
	for _, want := range []string{
		"steady: 20.5 MB/s, was 20.0 (+2 %); ratio 2.05×, was 2.00× (noise 5 %): unchanged",
		"noisy: 30.0 MB/s, was 20.0 (+50 %); ratio 3.00×, was 2.00× (noise 100 %): unchanged",
		"faster: 30.0 MB/s, was 20.0 (+50 %); ratio 3.00×, was 2.00× (noise 5 %): CHANGED by +50 %",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in\n%s", want, got)
		}
	}
	if strings.Contains(got, "only here") {
		t.Error(got)
	}
}

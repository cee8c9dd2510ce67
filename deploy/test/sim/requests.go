package sim

// This file counts the requests that the nodes send to the object store, for docs/reference/store.md#costs.

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// printRequests lets time pass, and prints the requests by operation, in all and for each directory. Unlike wait, it does
// not slow down the primaries. The counts depend a little on the schedule.
func (w *world) printRequests(a *arguments) (lines []string) {
	counts := map[string]map[string]int{}
	w.requireBucket().observe(func(operation, name string) {
		if counts[operation] == nil {
			counts[operation] = map[string]int{}
		}
		dir, _, _ := strings.Cut(name, "/")
		counts[operation][dir]++
	})
	time.Sleep(a.duration(a.next()))
	w.bucket.observe(nil)
	for _, operation := range slices.Sorted(maps.Keys(counts)) {
		total := 0
		var parts []string
		for _, dir := range slices.Sorted(maps.Keys(counts[operation])) {
			total += counts[operation][dir]
			parts = append(parts, fmt.Sprint(dir, " ", counts[operation][dir]))
		}
		lines = append(lines, fmt.Sprintf("%s: %d (%s)", operation, total, strings.Join(parts, ", ")))
	}
	return lines
}

package sim

// This file observes the tree in which the nodes pass on WAL.

import (
	"fmt"
	"strings"
)

// printFeeders prints the feeders of some nodes. Without any, it prints how many nodes stream at each distance from the
// primary, and the most that one node feeds.
func (w *world) printFeeders(a *arguments) (lines []string) {
	feeders := a.source().feeders()
	if len(a.words) > 0 {
		for _, m := range a.machines() {
			lines = append(lines, fmt.Sprintf("%s is fed by %s", m.name, feeders[m.name]))
		}
		return lines
	}
	fed := map[string][]string{}
	for name, feeder := range feeders {
		fed[feeder] = append(fed[feeder], name)
	}
	var sizes []int
	most := 0
	for level := fed["the primary"]; len(level) > 0; {
		sizes = append(sizes, len(level))
		var next []string
		for _, name := range level {
			most = max(most, len(fed[name]))
			next = append(next, fed[name]...)
		}
		level = next
	}
	return []string{fmt.Sprintf("feeders: %d nodes stream in the levels %v, and none feeds more than %d", len(feeders), sizes, most)}
}

// feeders returns by name from where each streaming node takes its WAL, as "everpage node list" tells it.
func (s *source) feeders() map[string]string {
	status, err := s.w.status(s.name)
	s.w.must(err)
	names := map[string]string{"": "the primary"}
	for i, address := range addresses(s.w.machines) {
		names[address] = s.w.machines[i].name
	}
	feeders := map[string]string{}
	for _, n := range status.Nodes {
		if n.FollowState == "streaming" {
			feeders[n.Name] = names[strings.TrimPrefix(n.FollowMessage, "from node ")]
		}
	}
	return feeders
}

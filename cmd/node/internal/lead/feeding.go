package lead

// This file estimates for placement how much more a feeder does than other nodes. A feeder is a node with a slot, which
// passes WAL on to those without one.
//
// The estimate follows from the members and the settings. Measured CPU time would change with each move, and so cause
// the next. Neither leadership nor a short absence counts, so that an election or a restart moves no data.

import "everpage/cluster/placement"

// These costs are relative to storing all pages once. They are rough figures from a profile of the benchmark's shop.
const (
	feedCost    = 0.2 // of passing all WAL on to one node
	archiveCost = 0.6 // of archiving all WAL
)

// feeding returns placement.Usage.Feeding. hasSlot reports whether a node has a slot while certain nodes are alive.
func feeding(layout *placement.Layout, hasSlot func(id string, alive func(string) bool) bool, archived bool) map[string]float64 {
	active := map[string]bool{}
	for _, m := range layout.Members {
		if m.State == placement.Active {
			active[m.ID] = true
		}
	}
	var feeders []string
	for id := range active {
		if hasSlot(id, func(other string) bool { return active[other] }) {
			feeders = append(feeders, id)
		}
	}
	if len(feeders) == 0 {
		return nil
	}
	fed := len(active) - len(feeders)
	cost := feedCost * float64(fed) / float64(len(feeders))
	if archived && fed >= len(feeders) { // the feeders are spared the archive; see Archiver.helpers in package follow
		cost -= archiveCost / float64(fed)
	}
	costs := map[string]float64{}
	for _, id := range feeders {
		costs[id] = max(cost, 0)
	}
	return costs
}

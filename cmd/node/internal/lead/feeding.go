package lead

// This file estimates for placement how much more a feeder does than other nodes, once those have got the archiving.
//
// The estimate follows from the members and the settings. Measured CPU time would change with each move, and so cause
// the next. Neither leadership nor a short absence counts, so that an election or a restart moves no data.

import (
	"everpage/cluster/fanout"
	"everpage/cluster/placement"
)

// feeding returns placement.Usage.Feeding. hasSlot reports whether a node has a slot while certain nodes are alive.
func feeding(layout *placement.Layout, hasSlot func(id string, alive func(string) bool) bool, archived bool) map[string]float64 {
	active := map[string]bool{}
	for _, m := range layout.Members {
		if m.State == placement.Active {
			active[m.ID] = true
		}
	}
	isActive := func(id string) bool { return active[id] }
	var nodes []fanout.Node
	for _, m := range layout.Members {
		nodes = append(nodes, fanout.Node{ID: m.ID, Alive: active[m.ID], Slot: hasSlot(m.ID, isActive)})
	}
	return fanout.Lay(nodes).Loads().Excess(archived, layout.Want())
}

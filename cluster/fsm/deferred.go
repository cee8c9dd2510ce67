package fsm

import (
	"slices"

	"everpage/cluster/command"
)

// DeferredPrimary is a primary that a recovery has not attached, because the cluster that it replaces may still follow it.
// The source is detached meanwhile.
type DeferredPrimary struct {
	Conninfo string   // without its password
	Slots    []string // of that cluster's nodes
}

func (s *State) deferServer(c *command.Attach) error {
	if s.Format < TakeOverFormat || s.Follow.Conninfo != "" {
		return refuse("deferring a primary requires a detached source and cluster format %d", TakeOverFormat)
	}
	detached := *c
	detached.Conninfo = ""
	detached.Former = nil
	s.setServer(&detached)
	s.Follow.Deferred = &DeferredPrimary{Conninfo: c.Conninfo, Slots: c.Former}
	return nil
}

// endDeferral has the former cluster's slots dropped, but only on the server that is now attached. If that is another than the
// deferred primary, they may be in use on the latter.
func (s *State) endDeferral(c *command.Attach) {
	if s.Follow.Deferred == nil {
		return
	}
	attach := *c
	attach.Former = slices.DeleteFunc(slices.Clone(s.Follow.Deferred.Slots), func(slot string) bool { return slices.Contains(c.Slots, slot) })
	s.useSlots(&attach)
	s.Follow.Deferred = nil
}

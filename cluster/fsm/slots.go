package fsm

import (
	"cmp"
	"slices"

	"everpage/cluster/command"
)

// SlotsFormat is the format of clusters that record their replication slots by server.
const SlotsFormat = 9

// SlotRecords lists replication slots by server. Its methods do not modify it.
type SlotRecords []command.ServerSlots

// Find returns the record of a server, which has no slots if there is none.
func (list SlotRecords) Find(server command.SlotServer) command.ServerSlots {
	for _, r := range list {
		if r.SlotServer == server {
			return r
		}
	}
	return command.ServerSlots{SlotServer: server}
}

// With merges r into the record of its server.
func (list SlotRecords) With(r command.ServerSlots) SlotRecords {
	old := list.Find(r.SlotServer)
	r.Backend = cmp.Or(r.Backend, old.Backend)
	r.Slots = slices.Compact(slices.Sorted(slices.Values(slices.Concat(old.Slots, r.Slots))))
	return list.replace(r)
}

// Without removes slots from the record of a server.
func (list SlotRecords) Without(server command.SlotServer, slots []string) SlotRecords {
	r := list.Find(server)
	r.Slots = slices.DeleteFunc(slices.Clone(r.Slots), func(slot string) bool { return slices.Contains(slots, slot) })
	return list.replace(r)
}

func (list SlotRecords) replace(r command.ServerSlots) (next SlotRecords) {
	for _, other := range list {
		if other.SlotServer != r.SlotServer {
			next = append(next, other)
		}
	}
	if len(r.Slots) > 0 {
		next = append(next, r)
	}
	return next
}

func recordSlots(s *State, c *command.RecordSlots) error {
	if s.Format < SlotsFormat {
		return refuse("slots cannot be recorded before the cluster has format %d", SlotsFormat)
	}
	s.Slots = s.Slots.With(c.ServerSlots)
	return nil
}

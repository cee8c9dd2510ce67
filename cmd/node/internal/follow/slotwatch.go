package follow

import (
	"context"
	"slices"
	"sync"
	"time"

	"everpage/wal/retry"
	"everpage/wal/stream"
)

// SlotReport is what the primary says of the slots with which it keeps WAL for this node, and for the archive if this node leads.
type SlotReport struct {
	Slots   []stream.SlotStatus
	Missing []string // that could not be created
	Err     error    // why it could not be asked
}

// slotWatch has what was seen last.
type slotWatch struct {
	mu   sync.Mutex
	last SlotReport
}

const (
	slotLookEvery = 30 * time.Second
	slotLookAgain = 3 * time.Second // while a slot is missing or lost, or the primary is down
	slotTimeout   = 5 * time.Second
)

// Slots are those with which the primary keeps WAL for a node.
type Slots struct{ f *Follower }

// Last is what was seen last of them; empty while the node follows nothing.
func (s Slots) Last() SlotReport {
	s.f.mu.Lock()
	w := s.f.feeding
	s.f.mu.Unlock()
	if w == nil {
		return SlotReport{}
	}
	w.slotWatch.mu.Lock()
	defer w.slotWatch.mu.Unlock()
	return w.slotWatch.last
}

// watchSlots looks at the slots until ctx ends.
func (f *feed) watchSlots(ctx context.Context) error {
	for {
		wait := f.opt.Duties.Scale(slotLookEvery)
		if !f.lookAtSlots(ctx) {
			wait = slotLookAgain
		}
		if retry.Sleep(ctx, wait) != nil {
			return context.Cause(ctx)
		}
	}
}

// watchedSlots are the names of the slots that must be there.
func (f *feed) watchedSlots() (names []string) {
	if f.direct() {
		names = append(names, f.st.Slot)
	}
	if hold, err := f.slots.hold(); err == nil && f.cluster.IsLeader() {
		names = append(names, hold...)
	}
	return names
}

// lookAtSlots updates the report. It returns false if that is likely to change soon.
func (f *feed) lookAtSlots(ctx context.Context) (steady bool) {
	ctx, cancel := context.WithTimeout(ctx, slotTimeout)
	defer cancel()
	var r SlotReport
	names := f.watchedSlots()
	if len(names) > 0 {
		if r.Slots, r.Err = askForSlots(ctx, f.st, names); r.Err == nil {
			for _, name := range names {
				if slices.ContainsFunc(r.Slots, func(s stream.SlotStatus) bool { return s.Name == name }) {
					continue
				}
				if name != f.st.Slot && f.receiver.Status().State == stream.Streaming { // an idle archive would not create it
					_ = f.slots.keeper.Ensure(ctx, f.st.Conninfo, f.st.identity(), name) // Refused has the outcome
				}
				if f.slots.keeper.Refused(name) {
					r.Missing = append(r.Missing, name)
				}
			}
		}
	}
	f.slotWatch.mu.Lock()
	defer f.slotWatch.mu.Unlock()
	f.slotWatch.last = r
	if r.Err != nil {
		return !stream.Passing(r.Err)
	}
	return len(r.Slots) == len(names) && !slices.ContainsFunc(r.Slots, stream.SlotStatus.Lost)
}

// askForSlots keeps no connection: DROP DATABASE would wait for its end.
func askForSlots(ctx context.Context, st target, names []string) ([]stream.SlotStatus, error) {
	c, err := stream.ConnectOne(ctx, st.Conninfo, stream.SQL, "everpage slots", st.identity())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return stream.Slots(ctx, c, names...)
}

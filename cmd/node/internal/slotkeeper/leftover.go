package slotkeeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/stream"
)

// Leftover is a set of slots on one server that are no longer needed.
type Leftover struct {
	command.ServerSlots
	Gone []string // the slots that a visit dropped, or found missing
	Err  error    // why the others remain

	onPrimary bool
}

// unplaced reports whether the slots are from fsm.State.Left, which has their connection string but not their server.
// Address is then only a description.
func (l *Leftover) unplaced() bool { return l.SystemIdentifier == 0 }

// Remaining lists the slots that may still exist.
func (l *Leftover) Remaining() []string { return without(l.Slots, l.Gone) }

func (l *Leftover) subject() string {
	if l.unplaced() {
		return l.Address
	}
	return fmt.Sprintf("%s, timeline %d of source %s", l.Address, l.Timeline, l.Source)
}

// responsible reports whether the keeper of s looks after the slots of a source. That of the default source takes over
// from removed sources, whose health is no longer shown.
func responsible(s *fsm.State, source string) bool {
	if info, exists := s.FindSource(source); !exists || info.Removed > 0 {
		return s.Source.ID == ""
	}
	return source == s.SourceName()
}

func (k *Keeper) leftovers(s *fsm.State) (list []*Leftover) {
	var left fsm.SlotRecords
	for _, l := range s.Left {
		if !l.Former || !isAttached(s, l.Conninfo) { // the leader gives the nodes of a former cluster time to return
			server := command.SlotServer{Source: s.SourceName(), Address: l.Primary}
			left = left.With(command.ServerSlots{SlotServer: server, Conninfo: l.Conninfo, Slots: []string{l.Slot}})
		}
	}
	for _, r := range left {
		list = append(list, &Leftover{ServerSlots: r, onPrimary: isAttached(s, r.Conninfo)})
	}
	for _, r := range k.records() {
		if !responsible(s, r.Source) {
			continue
		}
		l := &Leftover{ServerSlots: r, onPrimary: isPrimary(s, r)}
		if l.onPrimary {
			l.Slots = without(l.Slots, k.needed(s))
			for _, x := range s.Left {
				l.Slots = without(l.Slots, []string{x.Slot})
			}
		}
		if len(l.Slots) > 0 {
			list = append(list, l)
		}
	}
	return list
}

// Leftovers lists the slots of this source that are still to be dropped.
func (k *Keeper) Leftovers() []*Leftover {
	s := k.Cluster.State()
	return slices.DeleteFunc(k.leftovers(s), func(l *Leftover) bool { return l.Source != s.SourceName() })
}

// DropAll drops the slots of a source that was just detached, and returns the outcome for each server.
func (k *Keeper) DropAll(ctx context.Context) []*Leftover {
	list := k.Leftovers()
	k.visitAll(ctx, list, serverTimeout/2)
	return list
}

// schedule has, for each leftover, when it was first seen and when it is visited next.
type schedule map[command.SlotServer]struct{ since, next time.Time }

// visitDue visits the leftovers whose time has come, reports those that remain, and returns the next schedule.
func (k *Keeper) visitDue(ctx context.Context, old schedule, list []*Leftover) schedule {
	k.Duties.Retain(duty.Slots, func(subject string) bool {
		return slices.ContainsFunc(list, func(l *Leftover) bool { return l.subject() == subject })
	})
	now, next := time.Now(), schedule{}
	var due []*Leftover
	for _, l := range list {
		at, known := old[l.SlotServer]
		if !known {
			at.since, at.next = now, now.Add(k.grace(l))
		}
		if !now.Before(at.next) {
			due, at.next = append(due, l), now.Add(retryEvery)
		}
		next[l.SlotServer] = at
	}
	k.visitAll(ctx, due, 0)
	for _, l := range due {
		if l.Err != nil {
			k.Duties.ReportSince(duty.Slots, l.subject(), duty.WithRemedy(l.Err, k.Remedy(l)), next[l.SlotServer].since)
		}
	}
	return next
}

// grace is how long a leftover is left alone.
func (k *Keeper) grace(l *Leftover) time.Duration {
	switch {
	case l.onPrimary, k.Cluster.State().Follow.Sender != "" && fsm.IsReplacedServer(k.Cluster.State(), l.SlotServer):
		return 0
	case slices.ContainsFunc(k.Cluster.State().Left, func(x fsm.LeftSlot) bool { return x.Former && x.Primary == l.Address }):
		return k.Grace
	}
	return min(k.Grace, otherGrace)
}

var errSucceededBySender = errors.New(`"everpage primary" has succeeded the server`)

func (k *Keeper) visitAll(ctx context.Context, list []*Leftover, patience time.Duration) {
	var visiting sync.WaitGroup
	for _, l := range list {
		visiting.Go(func() {
			s := k.Cluster.State()
			err := errSucceededBySender // whose server may have its address
			if s.Follow.Sender == "" || !fsm.IsReplacedServer(s, l.SlotServer) {
				err = k.visit(ctx, l, patience)
			}
			if err != nil && fsm.IsReplacedServer(k.Cluster.State(), l.SlotServer) { // it is meant to stay down
				k.Log.Info("forgetting the slots of a replaced primary", "slots", l.Remaining(), "server", l.Address, "error", err)
				err = k.release(ctx, l, l.Slots)
			}
			if errors.Is(err, stream.ErrUnreachable) { // its details repeat the address, and its advice is for an attach
				err = stream.ErrUnreachable
			}
			if err != nil {
				l.Err = fmt.Errorf("could not drop slot %s on %s: %w", strings.Join(l.Remaining(), ", "), l.Address, err)
			} else {
				k.Duties.Forget(duty.Slots, l.subject())
			}
		})
	}
	visiting.Wait()
}

// Remedy tells the operator what to do about slots that could not be dropped.
func (k *Keeper) Remedy(l *Leftover) string {
	switch {
	case errors.Is(l.Err, stream.ErrSlotActive):
		return "stop the node that still streams from that server; the slots are then dropped"
	case l.onPrimary:
		return "make the primary reachable; the slots are then dropped"
	}
	forget := "run: everpage cluster forget-server '" + strings.ReplaceAll(l.Address, "'", `'\''`) + "'"
	if len(k.unsaved().Find(l.SlotServer).Slots) > 0 {
		forget = "restart this node, which alone remembers them"
	}
	return "the slots are dropped when that server can be reached; if it is gone for good, or you have dropped them there, " + forget
}

// Forget removes the slots on the server at an address from the records of all sources, unless it is their attached
// primary. It returns their names.
func Forget(ctx context.Context, c *cluster.Cluster, address string) (slots []string, _ error) {
	if err := c.ReadBarrier(ctx); err != nil {
		return nil, err
	}
	ids := []string{""}
	for _, source := range c.State().Whole().Sources {
		ids = append(ids, source.ID)
	}
	for _, id := range ids {
		k := &Keeper{Cluster: c.Source(id), Archives: func() bool { return false }}
		for _, l := range k.leftovers(k.Cluster.State()) {
			if l.Address != address || l.onPrimary {
				continue
			}
			if err := k.release(ctx, l, l.Slots); err != nil {
				return nil, err
			}
			slots = append(slots, l.Slots...)
		}
	}
	slices.Sort(slots)
	return slices.Compact(slots), nil
}

// release removes some of a leftover's slots from the records.
func (k *Keeper) release(ctx context.Context, l *Leftover, slots []string) (err error) {
	k.removeUnsaved(l.SlotServer, slots)
	if l.unplaced() {
		for _, slot := range slots {
			if _, err := k.Cluster.Propose(ctx, &command.ForgetSlot{Slot: slot}); err != nil {
				return err
			}
		}
	} else if len(slots) > 0 {
		_, err = k.Cluster.Propose(ctx, &command.ReleaseSlots{SlotServer: l.SlotServer, Slots: slots})
	}
	return err
}

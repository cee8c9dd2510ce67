package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file names, creates, monitors and drops replication slots. Slots are created only through slotkeeper, which
// records them for later removal. A published SlotReport is immutable.

// Slots manages the replication slots of one source.
type Slots struct {
	owner     string
	cluster   *cluster.Cluster
	connector stream.Connector
	archived  func() bool // the cluster has an object store, which requires the hold slot
	keeper    *slotkeeper.Keeper
	last      atomic.Pointer[SlotReport] // nil unless watch is running
}

// all returns the slot names of all hosts.
func (s *Slots) all() ([]string, error) {
	var out []string
	for _, n := range s.cluster.State().Nodes {
		slot, err := stream.NodeSlot(s.owner, n.Name)
		if err != nil {
			return nil, err
		}
		out = append(out, slot)
	}
	return out, nil
}

// Known lists the slots that the source may have on any server.
func (s *Slots) Known() []string { return s.keeper.Known(s.cluster.State()) }

// Others lists the persistent slots of the attached server that are not the nodes'.
func (s *Slots) Others(ctx context.Context) ([]string, error) {
	conn, err := s.connector.Connect(ctx, s.cluster.State().Follow.Conninfo, stream.SQL, "everpage hand-over")
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	names, err := conn.PersistentSlots(ctx)
	known := s.Known()
	return slices.DeleteFunc(names, func(name string) bool { return slices.Contains(known, name) }), err
}

// ForgetLeftovers gives up the slots that are still to be dropped, because their servers no longer exist.
func (s *Slots) ForgetLeftovers(ctx context.Context) error {
	for _, l := range s.keeper.Leftovers() {
		if _, err := slotkeeper.Forget(ctx, s.cluster, l.Address); err != nil {
			return err
		}
	}
	return nil
}

// ensure creates st.Slot and the hold slot if they are missing. WAL may have been removed while they were.
func (s *Slots) ensure(ctx context.Context, st target) error {
	if st.Sender != "" {
		return nil
	}
	return s.keeper.Ensure(ctx, st.Conninfo, st.identity(), st.Slot)
}

// ensureAll is ensure for the slots of several nodes.
func (s *Slots) ensureAll(ctx context.Context, st target, names []string) error {
	for _, st.Slot = range names {
		if err := s.ensure(ctx, st); err != nil {
			return err
		}
	}
	return nil
}

// hold returns the name of the hold slot, if the source needs one.
func (s *Slots) hold() ([]string, error) {
	if !s.archived() {
		return nil, nil
	}
	slot, err := stream.HoldSlot(s.owner)
	return []string{slot}, err
}

// detachTimeout bounds dropping a slot, and committing an automatic new history.
const detachTimeout = 10 * time.Second

// DropSlot drops a slot on the server that matches id; the zero id matches any. Other hosts of a multi-host connection
// string are skipped, because the absence of the slot there proves nothing.
func DropSlot(ctx context.Context, via stream.Connector, l fsm.LeftSlot, id stream.ServerIdentity) error {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	for {
		err := func() error {
			c, err := via.ConnectOne(ctx, l.Conninfo, stream.Replication, "everpage detach", id)
			if err != nil {
				return err
			}
			defer c.Close()
			return stream.DropSlot(ctx, c, l.Slot)
		}()
		if !errors.Is(err, stream.ErrSlotActive) {
			return err
		}
		if retry.Sleep(ctx, 100*time.Millisecond) != nil { // the server has not noticed the disconnect yet
			return err
		}
	}
}

// warnings lists the slots that remain after a recovery or a detach. Others are reported once dropping them fails.
func (s *Slots) warnings(grace time.Duration) (list []string) {
	state := s.cluster.State()
	if !state.Follow.HasPrimary() {
		for _, l := range s.keeper.Leftovers() {
			list = append(list, fmt.Sprintf(`replication slot %s still retains WAL on %s; run "everpage detach", or drop it there: %s`,
				strings.Join(l.Slots, ", "), l.Address, stream.DropSlotSQL(l.Slots...)))
		}
		return list
	}
	for _, l := range state.Left {
		if l.Former {
			list = append(list, fmt.Sprintf("replication slot %s, from before this cluster was recovered, still retains WAL on %s; "+
				"it is dropped after %s without use, or you can drop it there: %s", l.Slot, l.Primary, grace, stream.DropSlotSQL(l.Slot)))
		}
	}
	return list
}

// SlotReport is the state of this node's slot on the primary. On the leader it includes the hold slot.
type SlotReport struct {
	Slots   []stream.SlotStatus
	Missing []string // slots that could not be created
	Err     error    // the query failed
}

const (
	slotPollEvery = 30 * time.Second
	slotPollRetry = 3 * time.Second // while a slot is missing or lost, or the primary is down
	slotTimeout   = 5 * time.Second
)

// Last returns the latest report. It is empty while the node follows no primary.
func (s *Slots) Last() SlotReport { return *cmp.Or(s.last.Load(), &SlotReport{}) }

// watch polls the slots until ctx ends. direct reports whether this node needs a slot of its own.
func (s *Slots) watch(ctx context.Context, st target, receiver *stream.Receiver, direct func() bool) error {
	defer s.last.Store(nil)
	for {
		wait := s.keeper.Duties.Scale(slotPollEvery)
		if !s.poll(ctx, st, receiver, direct()) {
			wait = slotPollRetry
		}
		if retry.Sleep(ctx, wait) != nil {
			return context.Cause(ctx)
		}
	}
}

// poll updates the report, and creates a missing hold slot. It returns false if the report is likely to change soon.
func (s *Slots) poll(ctx context.Context, st target, receiver *stream.Receiver, direct bool) (steady bool) {
	ctx, cancel := context.WithTimeout(ctx, slotTimeout)
	defer cancel()
	var r SlotReport
	var names []string
	if direct {
		names = append(names, st.Slot)
	}
	if hold, err := s.hold(); err == nil && s.cluster.IsLeader() && st.Kind != pg.KindReplay {
		names = append(names, hold...)
	}
	if len(names) > 0 {
		if r.Slots, r.Err = querySlots(ctx, s.connector, st, names); r.Err == nil {
			for _, name := range names {
				if slices.ContainsFunc(r.Slots, func(x stream.SlotStatus) bool { return x.Name == name }) {
					continue
				}
				// An idle archive would not create it.
				if name != st.Slot && receiver.Status().State == stream.Streaming {
					_ = s.keeper.Ensure(ctx, st.Conninfo, st.identity(), name) // Refused has the outcome
				}
				if s.keeper.Refused(name) {
					r.Missing = append(r.Missing, name)
				}
			}
		}
	}
	s.last.Store(&r)
	if r.Err != nil {
		return !stream.Passing(r.Err)
	}
	return len(r.Slots) == len(names) && !slices.ContainsFunc(r.Slots, stream.SlotStatus.Lost)
}

// querySlots uses a short-lived connection, because an open one would block DROP DATABASE.
func querySlots(ctx context.Context, via stream.Connector, st target, names []string) ([]stream.SlotStatus, error) {
	c, err := via.ConnectOne(ctx, st.Conninfo, stream.SQL, "everpage slots", st.identity())
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return stream.Slots(ctx, c, names...)
}

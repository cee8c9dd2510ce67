package slotkeeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster/fsm"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// visit connects to the server of a leftover and drops its slots. It waits up to patience for those that are in use.
func (k *Keeper) visit(ctx context.Context, l *Leftover, patience time.Duration) error {
	asking, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	conninfo, lenient, id, err := l.target(k.Cluster.State())
	if err != nil {
		return err
	}
	c, server, err := k.connect(asking, conninfo, id)
	if err != nil && lenient != "" && asking.Err() == nil {
		conninfo = lenient
		c, server, err = k.connect(asking, conninfo, id)
	}
	if err != nil {
		return err
	}
	defer c.Close()
	activity, _ := k.Connector.ReadActivity(asking, conninfo, id) // the SQL connection is optional
	if l.rerouted(asking, k.Connector, conninfo, server, activity) {
		return fmt.Errorf("that address now leads to the server at %s, but the slots are on %s", activity.Backend, l.Backend)
	}
	if !l.unplaced() && server.SystemID != l.SystemIdentifier { // the data directory was replaced
		return k.release(ctx, l, l.Slots)
	}
	if err := k.Cluster.ReadBarrier(asking); err != nil { // the server may just have been attached
		return err
	}
	s, slots := k.Cluster.State(), l.Slots
	if !responsible(s, l.Source) && !l.unplaced() {
		return nil
	}
	if l.Source == s.SourceName() && k.mayBePrimary(asking, s, l, server, activity) {
		slots = without(slots, k.needed(s))
		// The others belong in the primary's record, which adopting may show to be this very one.
		if l.unplaced() || (!isPrimary(s, l.ServerSlots) && k.adopt(asking, s) == nil && !isPrimary(s, k.records().Find(l.SlotServer))) {
			if err := k.release(ctx, l, without(l.Slots, slots)); err != nil {
				return err
			}
		}
	}
	deadline := time.Now().Add(patience)
	for {
		if err = l.drop(asking, s, c, without(slots, l.Gone), activity); !errors.Is(err, stream.ErrSlotActive) ||
			time.Now().After(deadline) || retry.Sleep(asking, 200*time.Millisecond) != nil {
			break
		}
		activity, _ = k.Connector.ReadActivity(asking, conninfo, id)
	}
	if len(l.Gone) > 0 {
		k.Log.Info("dropped replication slots that are no longer needed", "slots", l.Gone, "server", l.Address)
	}
	return errors.Join(err, k.release(ctx, l, l.Gone))
}

// target returns how to connect to the server of a leftover.
func (l *Leftover) target(s *fsm.State) (conninfo, lenient string, id stream.ServerIdentity, err error) {
	if conninfo = l.Conninfo; isAttached(s, conninfo) {
		conninfo = s.Follow.Conninfo // has the current password
	}
	if !l.unplaced() {
		conninfo, lenient, err = stream.AtAddress(conninfo, l.Address)
	} else if l.Address == s.Follow.Primary {
		id = identity(s)
	}
	return conninfo, lenient, id, err
}

// rerouted reports whether a proxy or a DNS name now leads to another server. A new backend address alone may be the
// same server after a restart: a primary is then recognized by its timeline, and a standby by the slots.
func (l *Leftover) rerouted(ctx context.Context, via stream.Connector, conninfo string, server stream.Server, activity stream.Activity) bool {
	switch {
	case l.Backend == "", activity.Backend == "", l.Backend == activity.Backend:
		return false
	case !server.InRecovery:
		return server.SystemID != l.SystemIdentifier || server.Timeline != l.Timeline
	}
	c, err := via.Connect(ctx, conninfo, stream.SQL, "everpage slots")
	if err != nil {
		return true
	}
	defer c.Close()
	found, err := stream.Slots(ctx, c, l.Slots...)
	return err != nil || len(found) == 0
}

// mayBePrimary reports whether a server may be the attached primary, possibly under another name or on a later
// timeline. In doubt it is.
func (k *Keeper) mayBePrimary(ctx context.Context, s *fsm.State, l *Leftover, server stream.Server, activity stream.Activity) bool {
	id := identity(s)
	switch {
	case isPrimary(s, l.ServerSlots), l.unplaced() && isAttached(s, l.Conninfo):
		return true
	case s.Follow.Conninfo == "", server.SystemID != id.SystemID, id.Kind == pg.KindReplay:
		return false
	case id.Kind == pg.KindStandby:
		if c, standby, err := k.connect(ctx, s.Follow.Conninfo, id); err == nil {
			c.Close()
			if standby.InRecovery && !server.InRecovery {
				return false
			}
		}
	case server.InRecovery, server.Timeline < id.Timeline:
		return false
	}
	primary, err := k.Connector.ReadActivity(ctx, s.Follow.Conninfo, id)
	return err != nil || activity.Started == "" || primary.Started == activity.Started
}

// drop drops slots and adds them to l.Gone. The server refuses to drop a slot that is active, but the hold slot never
// is. It counts as in use while an unknown node streams from the server: another cluster may have the same name.
func (l *Leftover) drop(ctx context.Context, s *fsm.State, c *stream.Conn, slots []string, activity stream.Activity) error {
	stranger := slices.IndexFunc(activity.Standbys, func(x stream.Standby) bool {
		return x.Slot == pg.SlotName(fsm.SlotOwner(s.Name, l.Source), x.Name) && (!l.onPrimary || s.NodeNamed(x.Name) == nil)
	})
	var errs []error
	for _, slot := range slots {
		if stranger >= 0 && slot == holdSlot(s, l.Source) {
			errs = append(errs, fmt.Errorf("slot %s: %w by node %s", slot, stream.ErrSlotActive, activity.Standbys[stranger].Name))
		} else if err := stream.DropSlot(ctx, c, slot); err != nil {
			errs = append(errs, err)
		} else {
			l.Gone = append(l.Gone, slot)
		}
	}
	return errors.Join(errs...)
}

package follow

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// slots are the replication slots with which a primary keeps WAL for a cluster.
type slots struct {
	owner    string
	cluster  *cluster.Cluster
	archived bool // there is an object store, for which one more slot holds WAL
	keeper   *slotkeeper.Keeper
}

// all are the names of all nodes' slots.
func (s slots) all() ([]string, error) {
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

// ensure makes our slot, and the one that holds WAL for the store, where they are missing. Where WAL is followed already, a slot that is gone means that WAL
// may be, too.
func (s slots) ensure(ctx context.Context, st target) error {
	return s.keeper.Ensure(ctx, st.Conninfo, st.identity(), st.Slot)
}

// hold are the slots that the primary needs for this cluster beside the node's own.
func (s slots) hold() ([]string, error) {
	if !s.archived {
		return nil, nil
	}
	slot, err := stream.HoldSlot(s.owner)
	return []string{slot}, err
}

// detachTimeout bounds what is asked of the primary.
const detachTimeout = 10 * time.Second

// DropSlot drops a slot of a server on the line; of several hosts those that are not on it are passed over, since their having no such slot says nothing. The
// zero Line is any.
func DropSlot(ctx context.Context, l fsm.LeftSlot, line stream.ServerIdentity) error {
	ctx, cancel := context.WithTimeout(ctx, detachTimeout)
	defer cancel()
	for {
		err := func() error {
			c, err := stream.ConnectOne(ctx, l.Conninfo, stream.Replication, "everpage detach", line)
			if err != nil {
				return err
			}
			defer c.Close()
			return stream.DropSlot(ctx, c, l.Slot)
		}()
		if !errors.Is(err, stream.ErrSlotActive) {
			return err
		}
		select { // the server notices the end of our last connection in a moment
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// holder moves the hold slot, with which the primary keeps WAL until the store has it.
type holder struct {
	conninfo, slot string
	line           stream.ServerIdentity
	keeper         *slotkeeper.Keeper
	after          time.Time // not to be tried again before
}

const (
	holdTimeout = 10 * time.Second
	holdRetry   = 10 * time.Second
)

// advance lets the primary remove the WAL before end. A primary that is away is left alone for a while: the WAL in the store doesn't wait for it.
func (h *holder) advance(ctx context.Context, end pg.LSN) error {
	if time.Now().Before(h.after) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	err := h.move(ctx, end)
	if err != nil {
		h.after = time.Now().Add(holdRetry)
	}
	return err
}

// move keeps no session open: one would block a smart shutdown, and the use of its database as a template.
func (h *holder) move(ctx context.Context, end pg.LSN) error {
	c, err := stream.ConnectOne(ctx, h.conninfo, stream.SQL, "everpage hold", h.line)
	if err != nil {
		return err
	}
	err = stream.AdvanceSlot(ctx, c, h.slot, end)
	c.Close()
	if errors.Is(err, stream.ErrSlotMissing) || errors.Is(err, stream.ErrSlotLost) {
		// What it would have kept is in the store or in a spool; from here on it keeps again.
		return h.keeper.Ensure(ctx, h.conninfo, h.line, h.slot)
	}
	return err
}

// warnings lists the slots that remain after a recovery or a detach. Others are reported once dropping them fails.
func (s slots) warnings(grace time.Duration) (list []string) {
	state := s.cluster.State()
	if state.Follow.Conninfo == "" {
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

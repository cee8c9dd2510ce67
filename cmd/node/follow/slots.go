package follow

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// slots are the replication slots with which a primary keeps WAL for a cluster.
type slots struct {
	owner    string
	cluster  *cluster.Cluster
	archived bool // there is an object store, for which one more slot holds WAL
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
	names, err := s.hold()
	if err != nil {
		return err
	}
	for _, slot := range append(names, st.Slot) {
		if err := ensureSlot(ctx, st.Conninfo, slot, st.identity()); err != nil {
			return err
		}
	}
	return nil
}

func ensureSlot(ctx context.Context, conninfo, slot string, line stream.ServerIdentity) error {
	c, err := stream.ConnectOne(ctx, conninfo, stream.Replication, backupName, line)
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = stream.EnsureSlot(ctx, c, slot)
	return err
}

// hold are the slots that the primary needs for this cluster beside the node's own.
func (s slots) hold() ([]string, error) {
	if !s.archived {
		return nil, nil
	}
	slot, err := stream.HoldSlot(s.owner)
	return []string{slot}, err
}

// dropHold drops the hold slot, as a detach does.
func (s slots) dropHold(ctx context.Context, left fsm.LeftSlot, line stream.ServerIdentity) error {
	names, err := s.hold()
	for _, slot := range names {
		err = errors.Join(err, DropSlot(ctx, fsm.LeftSlot{Conninfo: left.Conninfo, Slot: slot}, line))
	}
	if err != nil {
		return fmt.Errorf("could not drop the replication slot that retains WAL for the archive: %w", err)
	}
	return nil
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
	conn           *stream.Conn
	after          time.Time // not to be tried again before
}

func (h *holder) close() {
	if h.conn != nil {
		h.conn.Close()
		h.conn = nil
	}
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
		h.close()
		h.after = time.Now().Add(holdRetry)
	}
	return err
}

func (h *holder) move(ctx context.Context, end pg.LSN) (err error) {
	if h.conn == nil {
		if h.conn, err = stream.ConnectOne(ctx, h.conninfo, stream.SQL, "everpage hold", h.line); err != nil {
			return err
		}
	}
	err = stream.AdvanceSlot(ctx, h.conn, h.slot, end)
	if errors.Is(err, stream.ErrSlotMissing) || errors.Is(err, stream.ErrSlotLost) {
		// What it would have kept is in the store or in a spool; from here on it keeps again.
		return ensureSlot(ctx, h.conninfo, h.slot, h.line)
	}
	return err
}

package recovery

import (
	"context"
	"errors"
	"slices"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// recoverPrimary attaches the primary that was followed, or leaves that to the operator.
func (n *source) recoverPrimary(ctx context.Context, root *backup.Root) error {
	if root.Conninfo == "" { // nothing was followed
		return nil
	}
	s := n.Cluster.State()
	owner := fsm.SlotOwner(s.Name, s.SourceName())
	mine, err := stream.NodeSlot(owner, n.node)
	if err != nil {
		return err
	}
	attach := &command.Attach{
		Conninfo: root.Conninfo, Primary: root.Primary, Kind: root.Kind, Importer: n.Cluster.ID(), Former: slices.Clone(root.Slots),
		SystemIdentifier: root.SystemID, Major: root.Major, WALSegmentSize: uint32(root.WALSegmentSize),
	}
	if reason := n.checkAbandoned(ctx, root, owner); reason != nil {
		n.Log.Warn(`the primary and its replication slots are left alone; see "everpage doctor"`, "primary", root.Primary, "reason", reason)
		attach.Deferred = true
		attach.Conninfo = stream.WithoutPassword(attach.Conninfo)
	} else {
		attach.Former = slices.DeleteFunc(attach.Former, func(slot string) bool { return slot == mine })
	}
	_, err = n.Cluster.Propose(ctx, attach)
	return err
}

// checkAbandoned fails if the old cluster may still follow the primary. A copy has no heartbeat of that cluster, and claiming
// it fences nobody, so only the primary can tell.
func (n *source) checkAbandoned(ctx context.Context, root *backup.Root, owner string) error {
	if n.origin == sameStore || root.Kind == pg.KindReplay {
		return nil
	}
	id := stream.ServerIdentity{SystemID: root.SystemID, Timeline: root.History.Timeline, Kind: root.Kind}
	err := slotkeeper.CheckUnused(ctx, n.Connector, root.Conninfo, id, owner, root.Slots)
	if n.origin == otherURL && !errors.Is(err, slotkeeper.ErrInUse) { // it need not be a copy
		return nil
	}
	return err
}

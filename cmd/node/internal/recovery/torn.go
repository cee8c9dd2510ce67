package recovery

import (
	"context"
	"encoding/json"
	"fmt"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/wal/pg"
)

// This file applies backup.Torn, for a store that was copied while its cluster wrote.

// borrowEarlierLayers returns a root in which the layers of earlier roots stand in for missing ones.
func (n *source) borrowEarlierLayers(ctx context.Context, stored *backup.Root) (*backup.Root, error) {
	n.torn = backup.Torn{Store: n.Objects, HasWAL: func(l backup.BranchRecord, from, to pg.LSN) (bool, error) {
		archived, err := n.archiveOf(ctx, stored.SystemOf(l.Branch).ID)
		if err != nil {
			return false, err
		}
		history, err := historyOf(l)
		if err != nil {
			return false, err
		}
		return archived.Inventory.End(history, from) >= to, nil
	}}
	root, err := n.torn.Run(ctx, stored)
	if err != nil {
		return nil, err
	}
	for branch, missing := range n.torn.Missing {
		n.Log.Warn("the backup has a missing object, as a copy of a store in use may; recovering from earlier layers", "branch", branch, "error", missing)
	}
	for i, b := range root.Named {
		if n.torn.Missing[b.Branch] == nil {
			continue
		}
		root.Named[i].Record, err = recordWithLayers(b)
		if err != nil {
			return nil, fmt.Errorf("lineage %d in the object store: %w", b.Branch, err)
		}
	}
	return root, nil
}

// recordWithLayers returns the record of a branch, with the root's list of layers in place of its own.
func recordWithLayers(b backup.NamedRoot) (json.RawMessage, error) {
	var record command.NamedBranch
	if err := json.Unmarshal(b.Record, &record); err != nil {
		return nil, err
	}
	record.Backup = nil
	for _, l := range b.Layers {
		record.Backup = append(record.Backup, command.BranchLayer{Object: l.Object, Length: l.Length, CRC: l.CRC, Lo: l.Lo, Hi: l.Hi})
	}
	return json.Marshal(record)
}

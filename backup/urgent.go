package backup

import (
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file finds the uploads that must not wait for the next regular round. A lineage's layers recover nothing until all
// shards and the metadata have some, and until its parent's metadata has reached the fork.

// urgent reports whether this node can make such an upload now. It hurries the WAL archive if only that is in the way.
func (u *Uploader) urgent() bool {
	for branch := range u.schedule.newest {
		if u.lacksFirstLayer(branch) || u.metadataIsUrgent(branch) {
			return true
		}
	}
	return false
}

// lacksFirstLayer reports whether one of this node's shards has no layer. The node may have got it after the last round.
func (u *Uploader) lacksFirstLayer(branch uint32) bool {
	if u.opt.Registry.Current(branch, placement.Metadata).Ref != "" {
		return false
	}
	for _, shard := range u.opt.Registry.Mine(branch) {
		if shard != placement.Metadata && u.opt.Registry.Current(branch, shard).Ref == "" {
			return true
		}
	}
	return false
}

func (u *Uploader) metadataIsUrgent(branch uint32) bool {
	needed := u.neededMetadata(branch)
	if !u.opt.Registry.Leads() || u.opt.Registry.Current(branch, placement.Metadata).LSN >= needed {
		return false
	}
	if u.metadataEnd(branch) >= needed {
		return true
	}
	shards, archived := u.shardsEnd(branch), u.schedule.archived(branch)
	if shards >= needed && archived != 0 && archived < shards {
		u.opt.Hurry()
	}
	return false
}

// neededMetadata returns the LSN that a lineage's metadata must reach for its layers and its children's to be usable.
func (u *Uploader) neededMetadata(branch uint32) pg.LSN {
	own, _ := u.opt.History.Progress(branch)
	needed := own.Consistent
	for _, other := range u.opt.History.Branches() {
		if child, ok := u.opt.History.Progress(other); ok && child.Parent == branch {
			needed = max(needed, child.Fork)
		}
	}
	return needed
}

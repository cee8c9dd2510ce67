package node

import (
	"sync"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cmd/node/internal/diskcache"
)

// shared has the limits that hold for all sources of a node together.
type shared struct {
	stores chunk.Shared
	disk   diskcache.Shares

	makeUploads sync.Once
	uploads     *backup.Shared
}

// attachedSources counts the sources whose WAL this node receives; at least 1.
func (n *node) attachedSources() int {
	state, count := n.cluster.State(), 0
	if state.Follow.HasPrimary() {
		count++
	}
	for _, source := range state.Sources {
		if source.Follow.HasPrimary() && source.Host(n.cluster.ID()) != nil {
			count++
		}
	}
	return max(count, 1)
}

// uploads returns the limits of the node's uploaders. With a disk budget, they divide what may wait for its upload.
func (n *node) uploads() *backup.Shared {
	n.shared.makeUploads.Do(func() {
		var uploaders func() int
		if n.cfg.DiskBudget > 0 {
			uploaders = n.attachedSources
		}
		n.shared.uploads = backup.NewShared(uploaders)
	})
	return n.shared.uploads
}

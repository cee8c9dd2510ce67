package raft

import (
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// openSnapshots opens the snapshots in a directory. The library first creates and removes the file permTest, and a full XFS
// creates no files. It still adds names, so permTest is provided as a link to an empty file that is kept for that purpose.
func openSnapshots(dir string, log hclog.Logger) (*raft.FileSnapshotStore, error) {
	empty := filepath.Join(dir, "empty")
	if os.WriteFile(empty, nil, 0o600) == nil {
		_ = os.Link(empty, filepath.Join(dir, "snapshots", "permTest")) // otherwise the library creates it
	}
	return raft.NewFileSnapshotStoreWithLogger(dir, keptSnapshots, log)
}

package succession

import (
	"fmt"

	"everpage/wal/pg"
)

// A copy of a small primary's disk has the ID of its mount. Only the WAL tells the two apart.

// CheckpointReach is a distance from the start of a checkpoint record. That record ends within it, even with a page
// header, and the next checkpoint record cannot.
const CheckpointReach = 200

// Checkpoint identifies a checkpoint record.
type Checkpoint struct {
	LSN  pg.LSN
	Time int64
}

// Directory is what a mount reports of a primary on main's timeline.
type Directory struct {
	Last     Checkpoint
	Own      bool // Last was written while the mount's process ran
	ShutDown bool // Last is a shutdown checkpoint, and no server has started since
}

// Ingested is what a node knows of main's WAL around a directory's checkpoint.
type Ingested struct {
	End  pg.LSN
	Last Checkpoint // as of End, or as of CheckpointReach after the directory's, if that is earlier
}

// Recognize compares a directory with main. It fails if that has WAL which the directory's server has not written.
// Otherwise there are two cases:
//
//   - Main has a checkpoint that the directory did not inherit, so its server is the followed one.
//   - Main has no such checkpoint yet. The directory is the primary after a reboot, or ahead of this node, or a copy.
func Recognize(d Directory, main Ingested) (followed bool, _ error) {
	passed := main.End > d.Last.LSN+CheckpointReach
	switch {
	case main.Last != d.Last && (passed || main.Last.LSN == d.Last.LSN):
		return false, fmt.Errorf("its checkpoint at %s is not in their WAL", d.Last.LSN)
	case d.ShutDown && passed:
		return false, fmt.Errorf("it was shut down at %s, and their WAL goes on to %s", d.Last.LSN, main.End)
	}
	return d.Own && main.Last == d.Last, nil
}

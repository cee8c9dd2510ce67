// Package fusefs mounts an overlay: a stock server sees a whole data directory, pages are fetched from the page servers when they are read, and what it writes stays local.
package fusefs

import (
	"log/slog"
	"time"
)

// Options say what is mounted where, and for whom.
type Options struct {
	Overlay      string        // local directory, laid out like PGDATA
	Mountpoint   string        // an existing directory
	Owner, Group int           // uid and gid of the server's user
	Wait         time.Duration // how long a read waits for the cluster until it fails with an I/O error; 0: as long as it takes
	Log          *slog.Logger

	// These are for callers of earlier releases.
	Await      time.Duration // how long to wait for overlay.Finish; 0: the overlay is finished
	Connection int           // the descriptor of what Connect returned for the mount point; 0: nothing is mounted there yet
}

// Package fusefs mounts an overlay: a stock server sees a whole data directory, pages are fetched from the page servers
// when they are read, and what it writes stays local.
package fusefs

import (
	"log/slog"
	"time"

	"everpage/pageapi/overlay"
)

// Options configures [Mount].
type Options struct {
	Overlay      string        // local directory, laid out like PGDATA
	Mountpoint   string        // an existing directory
	Owner, Group int           // uid and gid of the server's user
	Wait         time.Duration // time until a read fails with an I/O error; 0 means no limit
	Log          *slog.Logger

	// Restore says that the mount points are the server's own directories. They must belong to Owner, and other users
	// get the access that the files' permissions grant, if /etc/fuse.conf allows that.
	Restore bool
	// Remote and Throttle are for an overlay with a limit.
	Remote   overlay.Remote
	Throttle Throttle

	// Await and Connection exist for compatibility with earlier releases.
	Await      time.Duration // how long to wait for overlay.Finish; 0: the overlay is finished
	Connection int           // descriptor returned by Connect; 0 if nothing is mounted yet
}

// Throttle can delay a server, by not returning.
type Throttle interface {
	// Write is called before bytes are written. bulk tells that they are for a relation or a temporary file.
	Write(bytes int, bulk bool)
	// OpenWAL is called whenever a process resolves a path in pg_wal. cancel is closed if the process gets a signal.
	OpenWAL(cancel <-chan struct{}, pid uint32)
}

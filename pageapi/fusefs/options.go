// Package fusefs mounts an overlay: a stock server sees a whole data directory, pages are fetched from the page servers
// when they are read, and what it writes stays local.
package fusefs

import (
	"log/slog"
	"time"
)

// Options configures [Mount].
type Options struct {
	Overlay      string        // local directory, laid out like PGDATA
	Mountpoint   string        // an existing directory
	Owner, Group int           // uid and gid of the server's user
	Wait         time.Duration // time until a read fails with an I/O error; 0 means no limit
	Log          *slog.Logger

	// Await and Connection exist for compatibility with earlier releases.
	Await      time.Duration // how long to wait for overlay.Finish; 0: the overlay is finished
	Connection int           // descriptor returned by Connect; 0 if nothing is mounted yet
}

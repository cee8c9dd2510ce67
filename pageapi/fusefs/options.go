// Package fusefs mounts an overlay: a stock server sees a whole data directory, pages are fetched from the page servers
// when they are read, and what it writes stays local.
package fusefs

import (
	"context"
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
	// Label lets Users recognize the mount's files when it is no longer mounted. It must be unique, or empty.
	Label string
	// Remote, Limiter and DropHints are for an overlay with a limit.
	Remote    overlay.Remote
	Limiter   Limiter
	DropHints bool // as in overlay.Options
	// OpenDisposable is required for a disposable overlay. It is called once that is open, before anything is mounted.
	OpenDisposable func(*overlay.Dir) (WALDisk, Keeper, error)
}

// Limiter sees the opens and writes of an overlay that evicts, and can delay them by not returning. Paths are those of
// the overlay. cancel is closed if the process gets a signal.
type Limiter interface {
	// Open is called before an existing file is opened. pid is 0 for a process of an unrelated PID namespace.
	Open(cancel <-chan struct{}, path string, pid uint32, writable bool)
	// Write is called before bytes are written or allocated. An error refuses that. Linux holds the file's inode lock
	// meanwhile, so the delay for a relation must be short. A large write is announced in several parts.
	Write(cancel <-chan struct{}, path string, bytes int) error
	// WriteBack takes the place of Write for bytes that the kernel has buffered, whose writer has gone on. If it returns true,
	// Buffer is called before the next write to the file.
	WriteBack(path string, bytes int) (slowDown bool)
	// Buffer is called before a process writes to the kernel's buffers. It holds no lock of the file yet. If Buffer returns true, it is
	// called before the next write too.
	Buffer(path string) (slowDown bool)
}

// WALDisk makes the WAL of a disposable overlay durable. A context ends if the calling process is killed.
type WALDisk interface {
	// Open is called before any segment is opened.
	Open(ctx context.Context) error
	// Flush is the fdatasync of a segment. It must call check after reading the segment, and fail if that does.
	Flush(ctx context.Context, segment string, check func() error) error
	// Admit is called when a process of the server connects to a database.
	Admit(ctx context.Context, pid uint32) error
	// Remove takes the place of removing a segment.
	Remove(segment string) error
	// EarlierSize returns the size of a segment that precedes the directory, and 0 for any other.
	EarlierSize(segment string) int64
	// ReadEarlier returns such a segment. It fails with fs.ErrNotExist if that has expired.
	ReadEarlier(ctx context.Context, segment string) ([]byte, error)
}

// Keeper makes those files of a disposable overlay durable that the WAL does not rebuild. Paths are those of the overlay.
type Keeper interface {
	// Keeps reports whether a path is such a file or directory.
	Keeps(path string) bool
	// Admit refuses to create a kept path, or to extend it to a size.
	Admit(path string, size int64) error
	// AdmitRename refuses to rename a path that is not kept to one that is.
	AdmitRename(from, to string) error
	// Keep returns once the present state of some paths is durable, as far as they are kept.
	Keep(ctx context.Context, paths ...string) error
	// KeepRemoval is Keep for a path that was removed. It may return earlier.
	KeepRemoval(ctx context.Context, path string) error
	// Reading is called when a process opens a kept file for reading. An error refuses that.
	Reading(path string, pid uint32) error
}

// Reserver is a Limiter that keeps temporary files from filling the disk.
type Reserver interface {
	Limiter
	// Reserve returns the bytes that they must leave free on a file system of the given size.
	Reserve(disk int64) int64
}

// WALPoint returns where the pg_wal of a disposable overlay is mounted, given the mount point of its data directory. That
// directory must exist too.
func WALPoint(mountpoint string) string { return mountpoint + ".wal" }

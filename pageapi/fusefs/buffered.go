//go:build linux

package fusefs

import (
	"fmt"
	"math"
	"strings"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// The kernel buffers the writes to a disposable overlay, and sends them in batches: in the background, and at the latest when
// the file is synced or closed. It then knows a file's size and times better than the overlay does.
//
// Commits must not queue behind those batches, and buffering excludes passthrough. So pg_wal is a mount of its own, at
// WALPoint, and appears as a link in the data directory.

const (
	// Each write in progress holds a buffer of the largest size, and a checkpoint flushes thousands at once. These two bound
	// that memory. Reads share the queue, but a managed server is paused while they would wait for the nodes.
	bufferedRequestBytes = 128 << 10
	bufferedBackground   = 256

	walDir = "pg_wal"
	// walTablespace stands for pg_wal among the trees. It sorts last, and no tablespace has it in practice.
	walTablespace = pg.Oid(math.MaxUint32)
)

func (t *tree) isBuffered() bool { return !t.dir.Mode().Syncs() && t.tablespace != walTablespace }

// showsAsLink reports whether a path is the directory that another tree serves.
func (t *tree) showsAsLink(path string) bool { return path == walDir && t.isBuffered() }

func (t *tree) walLink() string { return WALPoint(t.point) }

// linkWAL changes the type of pg_wal in a listing of a directory.
func (t *tree) linkWAL(dir string, names []overlay.Name) {
	if dir != "." {
		return
	}
	for i := range names {
		if t.showsAsLink(names[i].Name) {
			names[i].Mode = syscall.S_IFLNK
		}
	}
}

// isTemporary reports whether a path is that of a query's temporary file. Those bypass the kernel's buffers, so that
// checkReserve can fail the query.
func isTemporary(path string) bool { return strings.Contains(path, "/pgsql_tmp/") }

// failBuffered ends the mount, and with it the server, which takes a write for done that the overlay does not have.
func (t *tree) failBuffered(in *fuse.WriteIn, cause error) {
	t.dir.Fail(fmt.Errorf("could not write %s: %w", t.node(in.NodeId).file.Path(), cause))
}

// followsWrites reports whether a request is the one with which the kernel sets the time of buffered writes. The overlay's file
// has about that time already, and each commit would pay for it.
func (t *tree) followsWrites(in *fuse.SetAttrIn) bool {
	return t.isBuffered() && in.Valid&^(fuse.FATTR_FH|fuse.FATTR_CTIME) == fuse.FATTR_MTIME
}

// Peek implements overlay.KernelCache.
func (s *treeSet) Peek(f *overlay.File, dst []byte, offset int64) (bool, error) {
	for _, t := range s.list() {
		t.mu.RLock()
		n := t.files[f]
		t.mu.RUnlock()
		if n == nil || !t.isBuffered() {
			continue
		}
		copied, result := t.server.InodeRetrieveCache(n.id, offset, dst)
		if !result.Ok() && result != fuse.ENOENT { // the kernel may just have forgotten the node
			return false, fmt.Errorf("could not read the kernel's cache: %s", result)
		}
		return copied == len(dst), nil
	}
	return false, nil
}

//go:build linux

package fusefs

import (
	"path"
	"strings"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/wal"
)

// This file passes the WAL segments of a disposable overlay to its WALDisk. Their tree never answers ENOSYS to an fsync, after
// which the kernel would report success without asking.

// segmentOf returns the name of the WAL segment at a path, or "" unless this tree has a WALDisk and that is one.
func (t *tree) segmentOf(p string) string {
	dir, name := path.Split(p)
	if t.tablespace != walTablespace || dir != walDir+"/" || !wal.IsSegmentName(name) {
		return ""
	}
	return name
}

// openSegment refuses a descriptor that syncs by itself, because the kernel passes its writes through unseen.
func (t *tree) openSegment(pid, flags uint32, segment string) fuse.Status {
	if flags&unix.O_DSYNC != 0 {
		t.fs.o.Log.Error("refusing to open a WAL segment with O_DSYNC or O_SYNC; wal_sync_method must be fdatasync", "segment", segment)
		return fuse.EPERM
	}
	ctx, leave := t.fs.callers.enter(pid)
	defer leave()
	return t.walStatus(t.fs.wal.Open(ctx), "could not open", segment)
}

// admitProcess notices the connection to a database by its version file, which each process reads first (ValidatePgVersion).
func (t *tree) admitProcess(pid uint32, p string) fuse.Status {
	if !t.isBuffered() || !strings.HasSuffix(p, "/PG_VERSION") {
		return fuse.OK
	}
	ctx, leave := t.fs.callers.enter(pid)
	defer leave()
	if err := t.fs.wal.Admit(ctx, pid); err != nil {
		t.fs.o.Log.Error("could not admit a process", "pid", pid, "error", err)
		return fuse.EIO
	}
	return fuse.OK
}

// syncWAL serves an fsync in pg_wal. Only fdatasync of a segment is a flush. PostgreSQL uses fsync for all else, such as a new
// segment, and may hold ControlFileLock meanwhile.
func (t *tree) syncWAL(in *fuse.FsyncIn) fuse.Status {
	f := t.node(in.NodeId).file
	segment := t.segmentOf(f.Path())
	isFlush := segment != "" && in.FsyncFlags&1 != 0
	if !isFlush {
		return status(f.Sync(false))
	}
	t.expireEarlier()
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	// The overlay syncs nothing. It measures the file, and notices a write that the disk has lost.
	return t.walStatus(t.fs.wal.Flush(ctx, segment, func() error { return f.Sync(false) }), "could not flush", segment)
}

func (t *tree) walStatus(err error, action, segment string) fuse.Status {
	if err != nil {
		t.fs.o.Log.Error(action+" a WAL segment", "segment", segment, "error", err)
		return fuse.Status(syscall.EIO)
	}
	return fuse.OK
}

//go:build linux

package fusefs

import (
	"cmp"
	"crypto/rand"
	"errors"
	"hash/crc32"
	"io/fs"
	"path"
	"strings"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/wal"
	"everpage/wal/retry"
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

// An earlier segment is one that precedes the directory, and that a slot or the archiver may still need. Each lookup of it makes a
// new file without a name, which is filled when it is opened, and vanishes when it is closed. A lookup must not wait for the
// nodes, because it holds the lock of pg_wal.

// earlierSegment is the state of such a file.
type earlierSegment struct {
	name string

	filling  retry.Mutex
	isFilled bool // guarded by filling
}

// enterEarlier answers the lookup of an earlier segment of some size.
func (t *tree) enterEarlier(name string, size int64, out *fuse.EntryOut) fuse.Status {
	p := path.Join(walDir, name+"."+rand.Text())
	f, err := t.dir.Create(p, 0o600, t.fs.o.Owner, t.fs.o.Group)
	if err != nil {
		return status(err)
	}
	defer t.dir.Release(f)
	result := status(f.Truncate(size))
	if result.Ok() {
		result = t.enter(p, out)
	}
	if err := t.dir.Remove(p); err != nil || !result.Ok() {
		return cmp.Or(result, status(err))
	}
	out.SetEntryTimeout(0)
	n := t.node(out.NodeId)
	n.earlier = &earlierSegment{name: name}
	out.Ino = t.inodeOf(n)
	return fuse.OK
}

// inodeOf returns the inode number of a node. That of an earlier segment follows from its name, because cp compares those of its stat
// and its open.
func (t *tree) inodeOf(n *node) uint64 {
	if n.earlier == nil {
		return inodeNumber(t.fs.tag, n.id)
	}
	return inodeNumber(t.fs.tag, 1<<31|uint64(crc32.ChecksumIEEE([]byte(n.earlier.name))))
}

// fillEarlier precedes the opening of an earlier segment.
func (t *tree) fillEarlier(n *node, in *fuse.OpenIn) fuse.Status {
	if isWritable(in.Flags) {
		return fuse.EPERM
	}
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	e := n.earlier
	if e.filling.LockContext(ctx) != nil {
		return fuse.EINTR
	}
	defer e.filling.Unlock()
	if e.isFilled {
		return fuse.OK
	}
	content, err := t.fs.wal.ReadEarlier(ctx, e.name)
	if errors.Is(err, fs.ErrNotExist) {
		return fuse.ENOENT
	}
	if err == nil {
		_, err = n.file.WriteAt(content, 0)
	}
	e.isFilled = err == nil
	return t.walStatus(err, "could not fetch", e.name)
}

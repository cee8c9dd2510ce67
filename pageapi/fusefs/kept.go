//go:build linux

package fusefs

import (
	"path"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// This file tells the Keeper of a disposable overlay about the changes of its files. A file that is being written is reported
// when it is synced or closed, and any other change at once.

// keeps reports whether there is a Keeper, and it keeps a path.
func (t *tree) keeps(p string) bool { return t.keeper != nil && t.keeper.Keeps(p) }

// keep passes on the result of a request that has changed some paths, once the change is durable.
func (t *tree) keep(result fuse.Status, pid uint32, paths ...string) fuse.Status {
	if !result.Ok() || t.keeper == nil {
		return result
	}
	ctx, leave := t.fs.callers.enter(pid)
	defer leave()
	return t.keptStatus(t.keeper.Keep(ctx, paths...), paths[0])
}

// keepRemoval is keep for a path that was removed.
func (t *tree) keepRemoval(pid uint32, p string) fuse.Status {
	if t.keeper == nil {
		return fuse.OK
	}
	ctx, leave := t.fs.callers.enter(pid)
	defer leave()
	return t.keptStatus(t.keeper.KeepRemoval(ctx, p), p)
}

func (t *tree) keptStatus(err error, p string) fuse.Status {
	if err != nil {
		t.fs.o.Log.Error("could not store a change on the nodes", "path", p, "error", err)
		return fuse.EIO
	}
	return fuse.OK
}

// keepWritten serves the sync or the close of a regular file.
func (t *tree) keepWritten(n *node, pid uint32) fuse.Status {
	if !n.written.Swap(false) {
		return fuse.OK
	}
	result := t.keep(fuse.OK, pid, n.file.Path())
	if !result.Ok() {
		n.written.Store(true)
	}
	return result
}

// admitKept refuses a path that would exceed the limits of the Keeper with a size, or by being created.
func (t *tree) admitKept(p string, size int64) error {
	if !t.keeps(p) {
		return nil
	}
	return t.refusal(t.keeper.Admit(p, size), p)
}

func (t *tree) admitRename(from, to string) error {
	if t.keeps(from) || !t.keeps(to) {
		return nil
	}
	return t.refusal(t.keeper.AdmitRename(from, to), to)
}

func (t *tree) refusal(err error, p string) error {
	if err != nil {
		t.fs.o.Log.Error("refusing to write a file in the data directory", "path", p, "reason", err)
		return syscall.EDQUOT
	}
	return nil
}

// Flush implements fuse.RawFileSystem. After ENOSYS the kernel no longer asks.
func (t *tree) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	if t.keeper == nil {
		return fuse.ENOSYS
	}
	return t.keepWritten(t.node(in.NodeId), in.Pid)
}

// refreshTimes makes the kernel look a file up again. With a writeback cache it trusts its own times, which creation and truncation
// set, but a direct write does not.
func (t *tree) refreshTimes(p string) {
	parent := uint64(fuse.FUSE_ROOT_ID)
	t.mu.RLock()
	if n := t.others[path.Dir(p)]; n != nil {
		parent = n.id
	}
	t.mu.RUnlock()
	t.server.EntryNotify(parent, path.Base(p)) // the kernel may have forgotten it already
}

func isWritable(flags uint32) bool { return flags&unix.O_ACCMODE != unix.O_RDONLY }

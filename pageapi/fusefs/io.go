//go:build linux

package fusefs

import (
	"io"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/cluster/mountmode"
	"everpage/pageapi/overlay"
)

// Unless the overlay is disposable (buffered.go), a write returns only when the overlay's file has it, or with that file's
// error. There are two ways for it to get there:
//
//   - Write-through: the kernel sends each write to this process, and caches pages for reading.
//   - Passthrough: the kernel uses the overlay's file directly. That requires Linux 6.9, root, and a file that is
//     permanently local, such as a WAL segment.
//
// All simultaneous opens of a file must use the same way, so the first one decides.

// opens is the state of a regular file's opens.
type opens struct {
	mu       sync.Mutex
	count    int
	backing  int32 // the kernel's ID of the overlay's file; 0 for write-through
	bypassed bool  // it has been passed through, so the pages that the kernel has cached may be stale
}

func (o *opens) exist() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.count > 0
}

func (o *opens) arePassedThrough() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.backing != 0
}

// Open implements fuse.RawFileSystem.
func (t *tree) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	n := t.node(in.NodeId)
	writable := isWritable(in.Flags)
	if n.earlier != nil {
		if result := t.fillEarlier(n, in); !result.Ok() {
			return result
		}
	}
	if !writable && t.keeps(n.file.Path()) {
		if err := t.keeper.Reading(n.file.Path(), in.Pid); err != nil {
			t.fs.o.Log.Error("refusing to open a file in the data directory", "path", n.file.Path(), "reason", err)
			return fuse.EPERM
		}
	}
	if result := t.admitProcess(in.Pid, n.file.Path()); !result.Ok() {
		return result
	}
	if segment := t.segmentOf(n.file.Path()); segment != "" {
		if result := t.openSegment(in.Pid, in.Flags, segment); !result.Ok() {
			return result
		}
	}
	if limiter := t.fs.o.Limiter; limiter != nil {
		limiter.Open(cancel, n.file.Path(), in.Pid, writable)
	}
	if writable {
		t.noteLockFile(n.file.Path(), in.Pid)
	}
	t.open(n, writable, out)
	return fuse.OK
}

func (t *tree) open(n *node, writable bool, out *fuse.OpenOut) {
	t.handles.Add(1)
	o := &n.opens
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.count == 0 {
		o.backing = t.registerBacking(n.file)
	}
	o.count++
	switch {
	case o.backing != 0:
		o.bypassed = true
		out.OpenFlags, out.BackingID = fuse.FOPEN_PASSTHROUGH, o.backing
		if writable {
			n.file.WillWrite()
		}
	case t.isBuffered() && (isTemporary(n.file.Path()) || t.keeps(n.file.Path())):
		out.OpenFlags = fuse.FOPEN_DIRECT_IO
	case !o.bypassed:
		out.OpenFlags = fuse.FOPEN_KEEP_CACHE
	}
}

// registerBacking offers a file to the kernel for passthrough. It returns 0 if the overlay or the kernel refuses.
func (t *tree) registerBacking(f *overlay.File) (id int32) {
	if !t.fs.passthrough.Load() || t.isBuffered() || t.server.KernelSettings().Flags64()&fuse.CAP_PASSTHROUGH == 0 {
		return 0
	}
	err := f.Share(func(descriptor uintptr) error {
		var errno syscall.Errno
		id, errno = t.server.RegisterBackingFd(&fuse.BackingMap{Fd: int32(descriptor)})
		if errno != 0 {
			return errno
		}
		return nil
	})
	if err != nil {
		return 0
	}
	return id
}

// Release implements fuse.RawFileSystem.
func (t *tree) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	defer t.handles.Add(-1)
	n := t.node(in.NodeId)
	if in.Flags&unix.O_APPEND != 0 && t.keeps(n.file.Path()) {
		go t.refreshTimes(n.file.Path())
	}
	o := &n.opens
	o.mu.Lock()
	defer o.mu.Unlock()
	o.count--
	if o.count == 0 && o.backing != 0 {
		_ = t.server.UnregisterBackingFd(o.backing) // it fails only once the connection has ended
		o.backing = 0
	}
}

// Read implements fuse.RawFileSystem.
func (t *tree) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	n, err := t.read(in, buf)
	if err != nil && err != io.EOF {
		return nil, status(err)
	}
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

func (t *tree) read(in *fuse.ReadIn, buf []byte) (int, error) {
	f := t.node(in.NodeId).file
	if t.fs.o.Wait == 0 && isReadAhead(in) {
		return f.ReadAhead(buf, int64(in.Offset))
	}
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	return f.ReadAtContext(ctx, buf, int64(in.Offset))
}

// isReadAhead reports whether the kernel tolerates the failure of a read. It then requests each page of memory that a
// process needs by itself.
//
// Such a read must not wait for as long as the nodes are away. The kernel keeps all of its pages locked, including local
// ones, and a write to one of them holds up all writes and queries of the file.
func isReadAhead(in *fuse.ReadIn) bool {
	return int(in.Size) > os.Getpagesize() && in.Flags&unix.O_DIRECT == 0
}

// Write implements fuse.RawFileSystem. A write that was stored only in part fails.
func (t *tree) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	err := t.write(cancel, in, data)
	switch {
	case err == nil:
		return uint32(len(data)), fuse.OK
	case in.WriteFlags&fuse.WRITE_CACHE != 0:
		t.failBuffered(in, err)
	default:
		t.invalidate(in.NodeId, int64(in.Offset), int64(len(data)))
	}
	return 0, status(err)
}

// admittedAtOnce is the part of a write for which a Limiter is asked. Its delays are short, and would not slow down a tool
// that copies files in large requests otherwise.
const admittedAtOnce = 32 << 10

func (t *tree) write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) error {
	n := t.node(in.NodeId)
	if err := t.checkReserve(n.file, int64(in.Offset), int64(len(data))); err != nil {
		return err
	}
	if in.WriteFlags&fuse.WRITE_CACHE != 0 {
		t.admitBuffered(n, len(data))
	} else if err := t.admitDirect(cancel, n.file, int64(in.Offset), data); err != nil {
		return err
	}
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	if _, err := n.file.WriteAtContext(ctx, data, int64(in.Offset)); err != nil {
		return err
	}
	t.wrote(n, len(data))
	n.written.Store(true)
	return nil
}

// admitDirect delays or refuses a write whose process waits for it.
func (t *tree) admitDirect(cancel <-chan struct{}, f *overlay.File, offset int64, data []byte) error {
	if err := t.admitKept(f.Path(), offset+int64(len(data))); err != nil {
		return err
	}
	for part := range slices.Chunk(data, admittedAtOnce) {
		if err := t.admit(cancel, f, len(part)); err != nil {
			return err
		}
	}
	return nil
}

// invalidationWait bounds how long a failed write waits for invalidate.
const invalidationWait = 200 * time.Millisecond

// invalidate drops the range of a failed write from the kernel's cache, where some versions of Linux leave it as if it had been
// stored. The kernel may keep a page locked until the write is answered, and the invalidation then finishes afterwards.
func (t *tree) invalidate(id uint64, offset, length int64) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		t.server.InodeNotify(id, offset, length)
	}()
	select {
	case <-done:
	case <-time.After(invalidationWait):
	}
}

// admit returns when a file may take so many more bytes.
func (t *tree) admit(cancel <-chan struct{}, f *overlay.File, bytes int) error {
	if limiter := t.fs.o.Limiter; limiter != nil {
		return limiter.Write(cancel, f.Path(), bytes)
	}
	return nil
}

// Writev implements fuse.RawFileSystem: a large request comes in parts, whose bounds are not those of pages.
func (t *tree) Writev(cancel <-chan struct{}, in *fuse.WriteIn, data [][]byte) (uint32, fuse.Status) {
	if len(data) == 1 {
		return t.Write(cancel, in, data[0])
	}
	return t.Write(cancel, in, slices.Concat(data...))
}

// Fsync implements fuse.RawFileSystem.
func (t *tree) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	if t.tablespace == walTablespace {
		return t.syncWAL(in)
	}
	if t.dir.Mode() == mountmode.Disposable {
		t.node(in.NodeId).file.BuffersFlushed()
		return t.keepWritten(t.node(in.NodeId), in.Pid)
	}
	f := t.node(in.NodeId).file
	if f.Path() == pidFile { // a server syncs it six times at its start, though it means nothing after a power loss
		t.sweep.lockSynced(in.Pid)
		return fuse.OK
	}
	t.fs.synced.Store(true)
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	return status(f.SyncContext(ctx, in.FsyncFlags&1 != 0))
}

// Fallocate implements fuse.RawFileSystem.
func (t *tree) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	if in.Mode&^unix.FALLOC_FL_KEEP_SIZE != 0 {
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	f := t.node(in.NodeId).file
	if err := t.checkReserve(f, int64(in.Offset), int64(in.Length)); err != nil {
		return status(err)
	}
	if err := t.admitKept(f.Path(), int64(in.Offset+in.Length)); err != nil {
		return status(err)
	}
	if err := t.admit(cancel, f, int(in.Length)); err != nil {
		return status(err)
	}
	t.node(in.NodeId).written.Store(true)
	ctx, leave := t.fs.callers.enter(in.Pid)
	defer leave()
	return status(f.AllocateContext(ctx, int64(in.Offset), int64(in.Length), in.Mode != 0))
}

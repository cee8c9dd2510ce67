//go:build linux

package fusefs

// This file slows down the writers of a buffered file without holding up its readers.
//
// Delaying the kernel's batches would stall a writer in balance_dirty_pages, with the inode lock that each query needs for its
// lseek. But before a write takes that lock, it asks for the file's mode if that is stale (fuse_cache_write_iter). The answer can wait.
// Since Linux 5.16, lseek and read ask for nothing, because the kernel owns the size, and stat and open ask without a file handle.
//
// A reader can still wait for that lock. Linux holds it while a checkpoint's fsync sends the file's buffered pages to the mount,
// and while it throttles a writer that must reclaim memory at the limit of its cgroup.

// admitBuffered is called for each batch of the kernel. That sends many of one file at once, whose delays must add up.
func (t *tree) admitBuffered(n *node, bytes int) {
	limiter := t.fs.o.Limiter
	if limiter == nil {
		return
	}
	n.admitting.Lock()
	defer n.admitting.Unlock()
	slowDown := false
	for ; bytes > 0; bytes -= admittedAtOnce {
		slowDown = limiter.WriteBack(n.file.Path(), min(bytes, admittedAtOnce))
	}
	if slowDown {
		t.expireAttributes(n)
	}
}

// admitWriter is called when the kernel asks for the attributes of an open file.
func (t *tree) admitWriter(n *node) {
	limiter := t.fs.o.Limiter
	if limiter == nil || n.file == nil || !t.isBuffered() {
		return
	}
	if limiter.Buffer(n.file.Path()) {
		t.expireAttributes(n)
	}
}

// expireAttributes makes the next writer ask. The kernel also discards the answers to the requests that are in progress. It leaves the
// cached pages alone, and so does not wait.
func (t *tree) expireAttributes(n *node) {
	const noPages = -1
	t.server.InodeNotify(n.id, noPages, 0) // it fails only for a node that nobody has open
}

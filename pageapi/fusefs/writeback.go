//go:build linux

package fusefs

import (
	"sync"
	"time"

	"everpage/wal/pg"
)

// Linux holds a file's inode lock during an fsync, and PostgreSQL needs that lock to plan any query on the relation. The
// server's own means to keep an fsync short, sync_file_range, does not reach a mount. So the mount writes relations back
// early, in the background.

const (
	// writebackAfter is the number of written bytes that start a writeback.
	writebackAfter = 512 << 10
	// maxBacklog is the number of bytes that may gather during a writeback before writes are slowed down.
	maxBacklog = 4 << 20
	// backlogDelay is the longest delay for each page beyond that.
	backlogDelay = time.Millisecond
	// bypassedEvery is the least time between two writebacks of a file that is passed through.
	bypassedEvery = 100 * time.Millisecond
)

// writeback is the state of a file's early writeback.
type writeback struct {
	mu      sync.Mutex
	backlog int           // bytes that were written since the last one began
	began   time.Time     // of the last one
	running chan struct{} // is closed at its end; nil afterwards
}

// writesBack reports whether a file is written back early. That would only slow down a server with fsync = off.
func (t *tree) writesBack(n *node) bool { return t.fs.synced.Load() && n.file.InMainFork() }

// wrote is called after each write. It delays a writer that is faster than the disk.
func (t *tree) wrote(n *node, bytes int) {
	if !t.writesBack(n) {
		return
	}
	w := &n.writeback
	w.mu.Lock()
	w.backlog += bytes
	if w.running == nil && w.backlog >= writebackAfter {
		t.startWriteback(n)
	}
	backlog, running := w.backlog, w.running
	w.mu.Unlock()
	if backlog <= maxBacklog {
		return
	}
	select {
	case <-running:
	case <-time.After(backlogDelay * time.Duration(bytes) / pg.BlockSize):
	}
}

// examined is called when the kernel asks for the attributes of a file. That is the only sign of writes by passthrough: it
// asks at the first lseek after each, and so exactly when there are queries that an fsync would hold up.
func (t *tree) examined(n *node) {
	if !n.opens.arePassedThrough() || !t.writesBack(n) {
		return
	}
	w := &n.writeback
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running == nil && time.Since(w.began) >= bypassedEvery {
		t.startWriteback(n)
	}
}

// startWriteback requires n.writeback.mu. The file stays loaded until the writeback has ended.
func (t *tree) startWriteback(n *node) {
	w := &n.writeback
	done := make(chan struct{})
	w.backlog, w.began, w.running = 0, time.Now(), done
	t.acquire("", n.file)
	t.fs.served.Go(func() {
		defer t.Forget(n.id, 1)
		n.file.WriteBack()
		w.mu.Lock()
		defer w.mu.Unlock()
		close(done)
		w.running = nil
		if w.backlog >= writebackAfter {
			t.startWriteback(n)
		}
	})
}

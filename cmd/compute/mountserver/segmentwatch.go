package mountserver

import (
	"sync"
	"time"
)

// segmentWatch tells from a primary's opens when it begins a WAL segment.
type segmentWatch struct {
	mu        sync.Mutex
	installed string    // the position of the last segment that got its name
	newest    string    // that of the last one that was begun
	beganAt   time.Time // of that
}

// opening reports whether a segment is opened by its first writer, and when the previous one was. That is its second open, since
// PostgreSQL syncs a new or recycled segment after the rename. A delay there would hold up the checkpoint, and ControlFileLock.
func (w *segmentWatch) opening(segment segmentName) (previous time.Time, isNew bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if segment.position > w.installed {
		w.installed = segment.position
		return time.Time{}, false
	}
	if segment.position <= w.newest {
		return time.Time{}, false
	}
	w.newest = segment.position
	return w.beganAt, true
}

// begun is called when the open of a new segment proceeds.
func (w *segmentWatch) begun() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.beganAt = time.Now()
}

package mountserver

import (
	"strings"
	"sync"
)

// replayWatch tells from a standby's file operations whether it has WAL that it could replay. The WAL receiver writes the
// segments in order, and the startup process opens each when it gets there.
type replayWatch struct {
	mu sync.Mutex
	// startup has the processes that have opened standby.signal for writing, as the startup process does to sync it
	// (readRecoverySignalFile). Others read WAL too, such as the archiver and WAL senders.
	startup  map[uint32]bool
	replayed string      // the highest position that one of them has opened; it rereads older WAL for prepared transactions
	written  segmentName // most recently
}

// segmentName is the name of a WAL segment. Its parts have a fixed length, so they can be compared as text.
type segmentName struct{ timeline, position string }

func segmentNameOf(path string) (name segmentName, ok bool) {
	file, ok := strings.CutPrefix(path, "pg_wal/")
	if !ok || len(file) != 24 || strings.Trim(file, "0123456789ABCDEF") != "" {
		return name, false
	}
	return segmentName{timeline: file[:8], position: file[8:]}, true
}

// opening notes an open, and reports whether the startup process moves on to another segment by it. If so, the caller must
// call reached when it lets the open proceed.
func (w *replayWatch) opening(path string, pid uint32, writable bool) (next segmentName, moves bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if path == "standby.signal" && writable {
		w.startup[pid] = true
	}
	next, isSegment := segmentNameOf(path)
	return next, isSegment && !writable && w.startup[pid] && next.position > w.replayed
}

func (w *replayWatch) reached(segment segmentName) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.replayed = max(w.replayed, segment.position)
}

// writing notes a write, and reports whether a standby's WAL receiver has finished a segment, and goes on to another.
// The first write to a timeline does not count, since it may be that of a promotion.
func (w *replayWatch) writing(segment segmentName) (finished segmentName, moves bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	finished, w.written = w.written, segment
	return finished, len(w.startup) > 0 && segment.timeline == finished.timeline && segment.position > finished.position
}

// before reports whether replay has yet to begin a segment.
func (w *replayWatch) before(segment segmentName) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replayed < segment.position
}

package mountserver

import (
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/cluster/mountmode"
	"everpage/wal/pg"
)

const (
	// waitPoll is how often a waiting request asks again.
	waitPoll = 10 * time.Millisecond
	// reportAfter is the sum of the delays for one reason after which they are logged.
	reportAfter = time.Minute
)

// limiter turns the file operations of a server into requests, and delays them as admission.go says. It implements
// fusefs.Limiter and fusefs.Reserver.
type limiter struct {
	budget   *budget
	log      *slog.Logger
	replay   replayWatch
	segments segmentWatch
	writers  atomic.Int32 // of pages that are waiting

	mu     sync.Mutex
	waited map[waitReason]time.Duration // since the last report
}

func newLimiter(b *budget, log *slog.Logger) *limiter {
	return &limiter{budget: b, log: log, replay: replayWatch{startup: map[uint32]bool{}}, waited: map[waitReason]time.Duration{}}
}

// await returns when a request is admitted, or cancel is closed. It reports whether the request had to wait.
func (l *limiter) await(cancel <-chan struct{}, r request) bool {
	for {
		r.replayIsBehind = r.operation == receiveSegment && l.replay.before(r.finished)
		w := l.budget.occupancy().admit(r)
		if w.delay <= 0 {
			return r.waited > 0
		}
		l.budget.active.Store(true)
		signal(l.budget.pressure)
		pause := min(w.delay, waitPoll)
		select {
		case <-cancel:
			return true
		case <-time.After(pause):
		}
		r.waited += pause
		l.report(w.reason, pause)
	}
}

func (l *limiter) report(reason waitReason, delay time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waited[reason] += delay
	if l.waited[reason] >= reportAfter {
		l.log.Info("the server waits because "+string(reason), "waited", reportAfter)
		delete(l.waited, reason)
	}
}

// Open implements fusefs.Limiter.
func (l *limiter) Open(cancel <-chan struct{}, path string, pid uint32, writable bool) {
	if segment, isSegment := segmentNameOf(path); isSegment && writable && l.budget.mode == mountmode.Disposable {
		if previous, isNew := l.segments.opening(segment); isNew {
			l.await(cancel, request{operation: beginSegment, sincePrevious: time.Since(previous)})
			l.segments.begun()
		}
	}
	if segment, moves := l.replay.opening(path, pid, writable); moves {
		l.await(cancel, request{operation: replaySegment})
		l.replay.reached(segment)
	}
}

// Write implements fusefs.Limiter. WAL segments, relations and temporary files may have to wait. Other files are small, and a
// checkpoint needs them.
func (l *limiter) Write(cancel <-chan struct{}, path string, bytes int) error {
	defer l.noteWrite()
	if segment, isSegment := segmentNameOf(path); isSegment {
		if finished, moves := l.replay.writing(segment); moves {
			l.await(cancel, request{operation: receiveSegment, finished: finished})
		}
	} else if isBulk(path) {
		l.awaitPages(writePages, bytes)
	}
	if l.budget.occupancy().refuses() {
		return syscall.ENOSPC
	}
	return nil
}

// WriteBack implements fusefs.Limiter.
func (l *limiter) WriteBack(path string, bytes int) (slowDown bool) {
	defer l.noteWrite()
	if !isBulk(path) {
		return false
	}
	l.awaitPages(writeBackPages, bytes)
	return l.budget.occupancy().admit(request{operation: writePages, bytes: pg.BlockSize, writers: 1}).delay > 0
}

// Buffer implements fusefs.Limiter.
func (l *limiter) Buffer(path string) (slowDown bool) {
	return isBulk(path) && l.awaitPages(writePages, pg.BlockSize)
}

// awaitPages reports whether a write had to wait. That is short, so no signal ends it.
func (l *limiter) awaitPages(o operation, bytes int) bool {
	writers := l.writers.Add(1)
	defer l.writers.Add(-1)
	if !l.await(nil, request{operation: o, bytes: bytes, writers: int(writers)}) {
		return false
	}
	l.budget.tolerate(func(o *occupancy) { o.slowed(time.Now()) })
	return true
}

// noteWrite makes room, or asks the evictor for it.
func (l *limiter) noteWrite() {
	b := l.budget
	b.active.Store(true)
	if b.outcome() == progressing && b.above(evictAbove) {
		signal(b.pressure)
	}
	b.cache.giveWay()
}

// Reserve implements fusefs.Reserver. It is what a full mount has left of its limit, or of a smaller disk. That covers the
// pages that may be written beside the temporary files, and two further WAL segments.
func (l *limiter) Reserve(disk int64) int64 {
	b := l.budget
	if b.outcome() == lifted {
		return 0
	}
	size := min(b.limit.Load(), disk)
	return size - b.shareOf(size, fullAbove)
}

// isBulk reports whether a path is that of a relation or a temporary file, unlike pg_internal.init, which a login writes.
func isBulk(path string) bool {
	inDatabase := strings.HasPrefix(path, "base/") || strings.HasPrefix(path, "pg_tblspc/")
	return inDatabase && !strings.HasPrefix(filepath.Base(path), "pg_")
}

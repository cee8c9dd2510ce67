package threads

import (
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// holdInterval is shorter than the 10 ms after which the monitor takes the processor of a goroutine that has not yielded.
const holdInterval = 5 * time.Millisecond

// processHolder is nil unless the process has a processor to spare for it.
var processHolder atomic.Pointer[holder]

// NoteRequest is called for each request that is likely to make a system call. While they keep arriving, the monitor
// stays at its longest interval. It has no effect without TuneNode.
func NoteRequest() {
	if h := processHolder.Load(); h != nil {
		h.note()
	}
}

// holder occupies one processor without using a core, so that the runtime does not count the process as idle between
// two requests. It stops after a pause without a request, so it costs a process at rest nothing.
type holder struct {
	pause    func()
	requests atomic.Int64 // since its goroutine started; 0 if that does not run
}

func (h *holder) note() {
	if h.requests.Add(1) == 1 {
		go h.hold()
	}
}

func (h *holder) hold() {
	for {
		seen := h.requests.Load()
		h.pause()
		if h.requests.CompareAndSwap(seen, 0) {
			return
		}
		runtime.Gosched()
	}
}

// sleepInKernel keeps the caller's processor, which time.Sleep would release.
func sleepInKernel() {
	_, _ = unix.Poll(nil, int(holdInterval.Milliseconds())) // a signal only shortens the pause
}

//go:build linux

package fusefs

import (
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"everpage/wal/process"
	"everpage/wal/retry"
)

// killedPoll is how often the callers of unanswered requests are checked.
const killedPoll = 500 * time.Millisecond

// exitPatience is how long a process that is ending waits for the files that it had left open.
const exitPatience = 5 * time.Second

// callers knows the threads whose requests may wait for the nodes. Linux lets none of them end before its request is
// answered, so the request of a killed one must give up. Others that need the same page then request it themselves.
//
// FUSE's interrupts cannot decide that. The kernel sends one for any signal, which a server's processes get all the time,
// and no second one for a SIGKILL that follows.
type callers struct {
	mu      sync.Mutex
	waiting map[*caller]bool
}

// caller is the thread of one request.
type caller struct {
	pid    uint32 // 0 in an unrelated PID namespace
	began  time.Time
	cancel context.CancelFunc
}

// enter returns the context of a request, which ends if its thread is killed. leave must be called when it is answered.
func (s *callers) enter(pid uint32) (ctx context.Context, leave func()) {
	ctx, cancel := context.WithCancel(context.Background())
	c := &caller{pid: pid, began: time.Now(), cancel: cancel}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.waiting[c] = true
	return ctx, func() {
		cancel()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.waiting, c)
	}
}

func (s *callers) list() []*caller {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.waiting))
}

// releaseKilled cancels the requests of killed threads, until ctx ends.
func (s *callers) releaseKilled(ctx context.Context) {
	for retry.Sleep(ctx, killedPoll) == nil {
		for _, c := range s.list() {
			if isKilled(c.pid) || (time.Since(c.began) > exitPatience && isExiting(c.pid)) {
				c.cancel()
			}
		}
	}
}

// pendingSignals matches the masks of a thread and of its process, and yields the digits for the first 32 signals.
var pendingSignals = regexp.MustCompile(`(?m)^(?:SigPnd|ShdPnd):\s*[0-9a-f]*([0-9a-f]{8})$`)

// isKilled reports whether a thread is certain never to return from its system call. The kernel also marks SIGKILL as
// pending for other signals that end a process without a core dump.
func isKilled(pid uint32) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return false
	}
	for _, match := range pendingSignals.FindAllSubmatch(status, -1) {
		mask, _ := strconv.ParseUint(string(match[1]), 16, 32) // the pattern admits only numbers
		if mask&(1<<(unix.SIGKILL-1)) != 0 {
			return true
		}
	}
	return false
}

// isExiting reports whether a thread is closing its files as it ends. It has no pending signal then.
func isExiting(pid uint32) bool {
	const exiting = 0x4               // PF_EXITING
	stat, _ := process.Stat(int(pid)) // it may be gone
	return stat.Flags&exiting != 0
}

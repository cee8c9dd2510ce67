package compactions

import (
	"runtime"
	"slices"
	"sync"
)

// Slots limits the compactions of several databases together. A free slot goes to the database that has waited longest.
type Slots struct {
	mu    sync.Mutex
	free  int
	queue []*Scheduler
}

// plentyOfDisk is the smallest disk budget that allows two concurrent compactions.
const plentyOfDisk = 16 << 30

// Limit returns the number of concurrent compactions for a disk budget. 0 means no budget.
func Limit(diskBytes int64) int {
	switch {
	case diskBytes == 0:
		cores := min(runtime.GOMAXPROCS(0), runtime.NumCPU())
		return max(2, cores/2)
	case diskBytes < plentyOfDisk:
		return 1
	}
	return 2
}

// NewSlots allows n compactions at a time.
func NewSlots(n int) *Slots { return &Slots{free: n} }

// take takes a slot if it is c's turn. Otherwise c waits in the queue until it takes one or leaves.
func (s *Slots) take(c *Scheduler) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.queue, c)
	if i < 0 {
		i, s.queue = len(s.queue), append(s.queue, c)
	}
	if i >= s.free {
		return false
	}
	s.queue = slices.Delete(s.queue, i, i+1)
	s.free--
	return true
}

// give returns a slot.
func (s *Slots) give() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free++; s.free <= len(s.queue) {
		signal(s.queue[s.free-1].turn)
	}
}

// leave removes c from the queue.
func (s *Slots) leave(c *Scheduler) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = slices.DeleteFunc(s.queue, func(other *Scheduler) bool { return other == c })
}

func (s *Slots) queued(c *Scheduler) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.queue, c)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

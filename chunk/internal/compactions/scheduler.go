// Package compactions decides when Pebble may compact.
package compactions

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// Scheduler schedules Pebble's compactions as its default scheduler does, but pauses after a failure. Pebble repeats a
// failed compaction of level 0 immediately and forever. With a corrupt block among its inputs that occupies a core, and
// writers would wait for a compaction that never succeeds.
type Scheduler struct {
	db      pebble.DBForCompaction
	stop    chan struct{}
	polling sync.WaitGroup

	granting sync.Mutex // held during calls that take Pebble's lock; taken before mu
	stopped  bool

	mu        sync.Mutex
	running   int
	failures  int // consecutive
	notBefore time.Time
}

const poll = 100 * time.Millisecond

// Compactions wait for Pause after each consecutive failure, up to MaxPause.
const (
	Pause    = time.Second
	MaxPause = 30 * time.Second
)

// Ended records the outcome of a compaction.
func (c *Scheduler) Ended(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.failures = 0
		return
	}
	c.failures++
	c.notBefore = time.Now().Add(min(time.Duration(c.failures)*Pause, MaxPause))
}

// Resume ends the pause, because the cause of the failures may have been removed.
func (c *Scheduler) Resume() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failures, c.notBefore = 0, time.Time{}
}

// Register implements pebble.CompactionScheduler.
func (c *Scheduler) Register(_ int, db pebble.DBForCompaction) {
	c.db, c.stop, c.stopped = db, make(chan struct{}), false
	c.polling.Go(func() {
		tick := time.NewTicker(poll)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				c.grant()
			case <-c.stop:
				return
			}
		}
	})
}

// Unregister implements pebble.CompactionScheduler.
func (c *Scheduler) Unregister() {
	c.granting.Lock()
	if !c.stopped && c.stop != nil {
		close(c.stop)
	}
	c.stopped = true
	c.granting.Unlock()
	c.polling.Wait()
}

// TrySchedule implements pebble.CompactionScheduler.
func (c *Scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running >= c.db.GetAllowedWithoutPermission() || time.Now().Before(c.notBefore) {
		return false, nil
	}
	c.running++
	return true, c
}

// grant starts the compactions that TrySchedule has refused, as far as they may run now.
func (c *Scheduler) grant() {
	c.granting.Lock()
	defer c.granting.Unlock()
	for !c.stopped {
		if ok, _ := c.TrySchedule(); !ok {
			return
		}
		if waiting, _ := c.db.GetWaitingCompaction(); !waiting || !c.db.Schedule(c) {
			c.release()
			return
		}
	}
}

func (c *Scheduler) release() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
}

// Done implements pebble.CompactionGrantHandle.
func (c *Scheduler) Done() {
	c.release()
	c.grant()
}

// UpdateGetAllowedWithoutPermission implements pebble.CompactionScheduler. The next poll sees the new limit.
func (*Scheduler) UpdateGetAllowedWithoutPermission() {}

// Started implements pebble.CompactionGrantHandle.
func (*Scheduler) Started() {}

// MeasureCPU implements pebble.CompactionGrantHandle.
func (*Scheduler) MeasureCPU(pebble.CompactionGoroutineKind) {}

// CumulativeStats implements pebble.CompactionGrantHandle.
func (*Scheduler) CumulativeStats(pebble.CompactionGrantHandleStats) {}

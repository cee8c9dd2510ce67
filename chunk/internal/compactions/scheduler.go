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
	Slots *Slots // must be set before the database is opened

	db      pebble.DBForCompaction
	refused chan struct{} // the database may be waiting for a compaction
	turn    chan struct{} // a slot has become free for it
	stop    chan struct{}
	polling sync.WaitGroup

	granting sync.Mutex // held during calls that take Pebble's lock; taken before mu

	mu        sync.Mutex // guards the fields below; taken before Slots.mu
	stopped   bool       // changed under granting, too
	running   int
	failures  int // consecutive
	notBefore time.Time
}

// poll is how often a refused compaction is considered again.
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
	c.refused, c.turn = make(chan struct{}, 1), make(chan struct{}, 1)
	c.polling.Go(func() {
		for {
			select {
			case <-c.refused:
			case <-c.stop:
				return
			}
			select {
			case <-time.After(poll):
			case <-c.turn:
			case <-c.stop:
				return
			}
			c.grant()
		}
	})
}

// Unregister implements pebble.CompactionScheduler.
func (c *Scheduler) Unregister() {
	c.granting.Lock()
	c.mu.Lock()
	if !c.stopped && c.stop != nil {
		close(c.stop)
	}
	c.stopped = true
	c.Slots.leave(c)
	c.mu.Unlock()
	c.granting.Unlock()
	c.polling.Wait()
}

// TrySchedule implements pebble.CompactionScheduler.
func (c *Scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped || c.running >= c.db.GetAllowedWithoutPermission() || time.Now().Before(c.notBefore) {
		c.Slots.leave(c)
	} else if c.Slots.take(c) {
		c.running++
		return true, c
	}
	signal(c.refused)
	return false, nil
}

// Queued reports whether the database waits for the compactions of others to end.
func (c *Scheduler) Queued() bool { return c.Slots.queued(c) }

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
	c.Slots.give()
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

package compactions

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// database wants a number of compactions, one at a time.
type database struct {
	Scheduler

	lock                   sync.Mutex
	wanted, started, asked int
}

func open(t *testing.T, slots *Slots, wanted int) *database {
	d := &database{Scheduler: Scheduler{Slots: slots}, wanted: wanted}
	d.Register(1, d)
	t.Cleanup(d.Unregister)
	if wanted > 0 {
		if ok, h := d.TrySchedule(); ok {
			d.Schedule(h)
		}
	}
	return d
}

func (*database) GetAllowedWithoutPermission() int { return 1 }

func (d *database) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.asked++
	return d.started < d.wanted, pebble.WaitingCompaction{}
}

func (d *database) Schedule(pebble.CompactionGrantHandle) bool {
	d.lock.Lock()
	defer d.lock.Unlock()
	d.started++
	return true
}

// counts returns how many compactions have started and how often the database was asked, a while later.
func (d *database) counts() (started, asked int) {
	time.Sleep(2 * MaxPause)
	synctest.Wait()
	d.lock.Lock()
	defer d.lock.Unlock()
	return d.started, d.asked
}

func TestDatabasesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := NewSlots(1)
		busy, closed, quiet, idle := open(t, slots, 100), open(t, slots, 1), open(t, slots, 1), open(t, slots, 0)
		check := func(when string, d *database, want int) {
			t.Helper()
			if got, _ := d.counts(); got != want {
				t.Fatalf("%s: %d compactions have started, want %d", when, got, want)
			}
		}
		check("while the slot is taken", quiet, 0)
		if !quiet.Queued() || busy.Queued() {
			t.Errorf("queued: the waiting database %t, the compacting one %t", quiet.Queued(), busy.Queued())
		}
		closed.Unregister()
		busy.Done()
		check("after the busy database's compaction", quiet, 1)
		check("during the quiet database's compaction", busy, 1)
		quiet.Done()
		check("after the quiet database's compaction", busy, 2)
		if _, asked := idle.counts(); asked > 0 {
			t.Errorf("an idle database was polled %d times", asked)
		}
	})
}

func TestCompactionsResumeAfterAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := open(t, NewSlots(1), 2)
		d.Ended(pebble.ErrCorruption)
		d.Done()
		if ok, _ := d.TrySchedule(); ok {
			t.Fatal("a compaction may start right after a failure")
		}
		if started, _ := d.counts(); started != 2 {
			t.Errorf("%d compactions have started, want 2", started)
		}
	})
}

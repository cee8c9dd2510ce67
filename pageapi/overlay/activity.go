package overlay

import (
	"sync/atomic"
	"time"
)

// Activity has the totals of an overlay that evicts, since it was opened.
type Activity struct {
	Reads        int64         // of main forks
	Misses       int64         // reads that waited for the nodes
	MissTime     time.Duration // that they waited
	EvictedBytes int64
}

// Activity returns the current totals.
func (d *Dir) Activity() Activity {
	c := &d.counters
	return Activity{Misses: c.misses.Load(), Reads: c.reads.Load(), MissTime: time.Duration(c.missTime.Load()), EvictedBytes: c.evicted.Load()}
}

type counters struct{ reads, misses, missTime, evicted atomic.Int64 }

func (c *counters) countRead(request *readRequest) {
	c.reads.Add(1)
	if request.waited > 0 {
		c.misses.Add(1)
		c.missTime.Add(int64(request.waited))
	}
}

// Package accidents counts the destructive transactions that are not routine. Ingest queues each loss, and a background
// task has the queue judged. A loss that cannot be judged counts.
//
// That is so if the search fails or times out, if the queue is full, or if the last day has more than about 100,000 large
// transactions. A transaction of fewer than 100 rows that is a mass change only by its TOAST tuples always counts. The queue
// survives a restart, but a power failure may lose it.
package accidents

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/chunk/ingest"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	maxWaiting   = 10_000
	judgeTimeout = time.Minute

	// A round is followed by a pause of pauseFactor times its duration, within these bounds.
	pauseFactor = 100
	minPause    = time.Minute
	maxPause    = 15 * time.Minute
)

// Options configures a Counter.
type Options struct {
	// Routine returns the routine commits of a lineage, at least those from first to last.
	Routine func(ctx context.Context, lineage uint32, first, last pg.LSN) (map[pg.LSN]bool, error)
	Turn    chan struct{}                     // has a capacity of 1, so that a node judges one source at a time
	File    string                            // keeps the queue across restarts
	Scale   func(time.Duration) time.Duration // shortens pauses in tests
	Log     *slog.Logger
}

// Counter counts for one source. It is safe for concurrent use.
type Counter struct {
	opt            Options
	added, changed chan struct{} // wake Run and keepSaved
	saving         sync.Mutex    // is taken before mu

	mu     sync.Mutex
	queue  queue
	counts [ingest.Losses]uint64
}

// New returns a counter with the losses that the last process left in the queue.
func New(opt Options) *Counter {
	c := &Counter{opt: opt, added: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	var err error
	if c.queue, err = readQueue(opt.File); err != nil {
		opt.Log.Warn("could not read the queue of destructive transactions", "error", err)
	}
	if !c.queue.empty() {
		wake(c.added)
	}
	return c
}

func wake(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Add queues the loss of the commit record that ends at an LSN. It does no I/O.
func (c *Counter) Add(kind ingest.Loss, lineage uint32, commit pg.LSN) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue.Waiting) >= maxWaiting {
		c.counts[kind]++
		return
	}
	c.queue.Waiting = append(c.queue.Waiting, loss{kind, lineage, commit})
	wake(c.added)
	wake(c.changed)
}

// Counts returns the number of losses of each kind that were not found to be routine.
func (c *Counter) Counts() map[string]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	counts := map[string]uint64{}
	for kind := range ingest.Losses {
		counts[kind.String()] = c.counts[kind]
	}
	return counts
}

// Pending returns the number of losses that have no verdict yet.
func (c *Counter) Pending() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.queue.Waiting) + len(c.queue.Judging)
}

// Run judges the queue until ctx ends. It begins with a pause, because Prometheus sees an increase only if it has scraped
// the zero.
func (c *Counter) Run(ctx context.Context) error {
	var saver sync.WaitGroup
	saver.Go(func() { c.keepSaved(ctx) })
	defer saver.Wait()
	pause := minPause
	for {
		if retry.Sleep(ctx, c.opt.Scale(pause)) != nil {
			return ctx.Err()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-c.added:
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case c.opt.Turn <- struct{}{}:
		}
		began := time.Now()
		c.round(ctx)
		<-c.opt.Turn
		pause = min(max(pauseFactor*time.Since(began), minPause), maxPause)
	}
}

// round judges the waiting losses. If ctx ends first, they wait for the next process.
func (c *Counter) round(ctx context.Context) {
	c.mu.Lock()
	c.count(c.queue.Judging) // the last process died while it judged these, perhaps because of them
	batch := c.queue.Waiting
	c.queue = queue{Judging: batch}
	c.mu.Unlock()
	c.Save()

	unusual := c.unusual(ctx, batch)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue.Judging = nil
	if ctx.Err() != nil {
		c.queue.Waiting = slices.Concat(batch, c.queue.Waiting)
		return
	}
	c.count(unusual)
	wake(c.changed)
}

// count requires c.mu.
func (c *Counter) count(losses []loss) {
	for _, l := range losses {
		c.counts[l.Kind]++
	}
}

// unusual returns the losses that are not known to be routine.
func (c *Counter) unusual(ctx context.Context, batch []loss) []loss {
	commits := map[uint32][]pg.LSN{}
	for _, l := range batch {
		commits[l.Lineage] = append(commits[l.Lineage], l.Commit)
	}
	routine := map[uint32]map[pg.LSN]bool{}
	for lineage, list := range commits {
		found, err := c.judge(ctx, lineage, list)
		if err == nil {
			routine[lineage] = found
		} else if ctx.Err() == nil {
			c.opt.Log.Warn("could not tell whether destructive transactions are routine, so they count as unusual", "error", err)
		}
	}
	return slices.DeleteFunc(slices.Clone(batch), func(l loss) bool { return routine[l.Lineage][l.Commit] })
}

// judge turns a panic into an error, since a metric is no reason to stop a node.
func (c *Counter) judge(ctx context.Context, lineage uint32, commits []pg.LSN) (_ map[pg.LSN]bool, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v", cause)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, judgeTimeout)
	defer cancel()
	return c.opt.Routine(ctx, lineage, slices.Min(commits), slices.Max(commits))
}

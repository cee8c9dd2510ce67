package follow

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

const (
	// batchEvery is the longest delay of WAL on a node without a slot.
	batchEvery = 200 * time.Millisecond
	// unbatchedBurst is the number of commits in quick succession that are still taken one by one.
	unbatchedBurst = 200
)

// pacer limits how often a node without a slot takes WAL. Each time costs a message, an fsync and a commit of the page
// store, however little WAL there is, and no commit on the primary waits for such a node. Occasional commits are not
// delayed, and none is while reads need new WAL.
type pacer struct {
	limit    *rate.Limiter
	demanded func() <-chan struct{} // see chunk.Store.Demanded
}

func newPacer(demanded func() <-chan struct{}) pacer {
	// The limit is half the rate of batches, so that a lasting load leaves few tokens for single commits in between.
	return pacer{rate.NewLimiter(rate.Every(2*batchEvery), unbatchedBurst), demanded}
}

// allow reports whether the node may take more WAL at once. Otherwise it should call wait first.
func (p pacer) allow() bool {
	select {
	case <-p.demanded():
		return true
	default:
		return p.limit.Allow()
	}
}

// wait returns when the next batch is due, a read needs it, or ctx ends.
func (p pacer) wait(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-p.demanded():
	case <-time.After(batchEvery):
	}
}

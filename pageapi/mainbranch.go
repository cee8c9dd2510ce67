package pageapi

import (
	"context"
	"sync/atomic"
	"time"

	"everpage/wal/retry"
)

// Main moves when the primary fails over, and each node hears of that in its own time. One that has not would answer an LSN beyond the switch from the timeline
// that was left. So a client finds out which branch main is from all nodes, and sends its number with each read of main: a node that has not heard of it waits, one
// that knows of a newer one refuses, and the client finds out anew.

// mainBranch is what a client knows of main.
type mainBranch struct {
	number atomic.Uint32 // 0: none
	epoch  uint64        // of number; under Client.adopting
	asked  atomic.Int64  // when all nodes were asked last, in nanoseconds of the client's clock; 0: never
	asking retry.Mutex
}

// mainFresh is how long what all nodes said of main is relied on.
const mainFresh = time.Second

// precedes reports whether a node's main is newer. Main moves to a lower number when the cluster goes back to an earlier
// server. Among reports without an epoch, the highest number wins.
func (m *mainBranch) precedes(number uint32, epoch uint64) bool {
	return epoch > m.epoch || (epoch == 0 && number > m.number.Load())
}

// saw keeps the newer of two reports.
func (m *mainBranch) saw(number uint32, epoch uint64) {
	if m.precedes(number, epoch) {
		m.number.Store(number)
		m.epoch = max(m.epoch, epoch)
	}
}

// forget is for the move to another cluster.
func (m *mainBranch) forget() {
	m.number.Store(0)
	m.asked.Store(0)
	m.epoch = 0
}

// mainBranch is the number of main, as far as any of the nodes that answer has heard; 0 if there is none.
func (c *Client) mainBranch(ctx context.Context) (uint32, error) {
	began := time.Since(c.created)
	fresh := func() bool { asked := c.main.asked.Load(); return asked != 0 && began-time.Duration(asked) < mainFresh }
	if fresh() {
		return c.main.number.Load(), nil
	}
	if err := c.main.asking.LockContext(ctx); err != nil {
		return 0, errQueued(err)
	}
	defer c.main.asking.Unlock()
	if fresh() { // another one has asked meanwhile
		return c.main.number.Load(), nil
	}
	return c.askMain(ctx)
}

// learnMain adopts a node's main and shard map if they are newer. It fetches the map only then, if the node allows.
func (c *Client) learnMain(ctx context.Context, n *node) error {
	if _, ok := c.question(ctx, n, 0, 0); ok {
		return nil
	}
	_, err := c.fetchMap(ctx, n)
	return err
}

// askMain asks all nodes, since any may be the only responsive one that has heard of a failover. Those that are suspect, or
// take long once one has answered, are not waited for.
func (c *Client) askMain(ctx context.Context) (uint32, error) {
	began := time.Since(c.created)
	nodes, err := c.anyNodes(Position{})
	if err != nil {
		return 0, err
	}
	outer := ctx
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type answer struct {
		i   int
		err error
	}
	answers := make(chan answer, len(nodes))
	pending := map[int]bool{} // with whether it is waited for
	awaited := 0
	for i, n := range nodes {
		if !c.goAsync(func() { answers <- answer{i, c.learnMain(ctx, n)} }) {
			return 0, errClosed
		}
		if pending[i] = !n.suspect.Load(); pending[i] {
			awaited++
		}
	}
	var errs []error
	var late <-chan time.Time
	answered := false
	for len(pending) > 0 && !(answered && awaited == 0) {
		select {
		case a := <-answers:
			if pending[a.i] {
				awaited--
			}
			delete(pending, a.i)
			if a.err != nil {
				c.blameCall(nodes[a.i], a.err)
				errs = append(errs, a.err)
				continue
			}
			answered = true
			if late == nil {
				t := time.NewTimer(settleWait)
				defer t.Stop()
				late = t.C
			}
		case <-late:
			for i, healthy := range pending {
				if healthy {
					c.suspect(nodes[i])
				}
			}
			awaited = 0
		case <-outer.Done():
			errs = append(errs, fromGRPC(nodes[0].address, context.Cause(outer)))
			clear(pending)
		}
	}
	known := c.main.number.Load()
	switch {
	case answered:
		c.main.asked.Store(int64(max(1, began)))
	case known == 0:
		return 0, worst(errs)
	}
	return known, nil
}

// movedSince keeps a listing that was partly delivered from starting over when main moves.
func movedSince(told bool, err error) error {
	if told && CodeOf(err) == MainMoved {
		return Errorf(Unavailable, "%w", err)
	}
	return err
}

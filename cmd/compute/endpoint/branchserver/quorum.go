package branchserver

import (
	"context"
	"slices"
	"sync"
	"time"

	"everpage/cluster/branchquorum"
	"everpage/cluster/command"
	"everpage/wal/pg"
)

// quorum counts the acknowledgements of an epoch's acceptors.
type quorum struct {
	mu        sync.Mutex
	synced    []pg.LSN // by acceptor: the end of its bytes
	durable   []pg.LSN // and of its complete records
	heard     []time.Time
	committed pg.LSN
	changed   chan struct{} // closed when an acceptor has advanced; nil while nobody waits
}

func newQuorum(acceptors int) *quorum {
	return &quorum{synced: make([]pg.LSN, acceptors), durable: make([]pg.LSN, acceptors), heard: slices.Repeat([]time.Time{time.Now()}, acceptors)}
}

// majority is the highest value that more than half of the acceptors have reached.
func majority(values []pg.LSN) pg.LSN { return branchquorum.Reached(values, len(values)) }

// acknowledge records what an acceptor has. It returns the committed LSN if that has advanced, and else 0.
func (q *quorum) acknowledge(acceptor int, synced, durable pg.LSN) pg.LSN {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.heard[acceptor] = time.Now()
	if synced <= q.synced[acceptor] && durable <= q.durable[acceptor] {
		return 0
	}
	q.synced[acceptor], q.durable[acceptor] = max(q.synced[acceptor], synced), max(q.durable[acceptor], durable)
	if q.changed != nil {
		close(q.changed)
		q.changed = nil
	}
	if committed := majority(q.durable); committed > q.committed {
		q.committed = committed
		return committed
	}
	return 0
}

// watch returns up to where a quorum has whole records and bytes.
func (q *quorum) watch() (committed, synced pg.LSN, changed <-chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.changed == nil {
		q.changed = make(chan struct{})
	}
	return q.committed, majority(q.synced), q.changed
}

// awaitSynced waits until a quorum has all records that end at or before an LSN, which may lie within a record.
func (q *quorum) awaitSynced(ctx context.Context, at pg.LSN) error {
	for {
		_, synced, changed := q.watch()
		if synced >= at {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// lastHeard is since when a quorum has responded.
func (q *quorum) lastHeard() time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.SortedFunc(slices.Values(q.heard), time.Time.Compare)[len(q.heard)-command.Majority(len(q.heard))]
}

package pageapi

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has the loops that carry out the decisions of policy.go.

// retryCall resolves a position and runs read at it, again for as long as callPolicy says so.
func (c *Client) retryCall(ctx context.Context, at Position, outage time.Duration, read func(at Position) error) error {
	policy := callPolicy{outage: outage}
	began := time.Since(c.created)
	var previous failedAttempt
	for {
		started := time.Now()
		resolved, err := c.settle(ctx, at)
		if err == nil {
			err = read(resolved)
		}
		if err == nil {
			return nil
		}
		latest := failedAttempt{err, time.Since(started)}
		if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) && previous.explains(latest) {
			return previous.err
		}
		switch d := policy.decide(classify(err), c.situation(ctx, began, nil)); d.action {
		case resolveMain:
			c.main.asked.Store(0)
		case backOff:
			previous = latest
			if err := retry.Sleep(ctx, d.pause); errors.Is(err, context.DeadlineExceeded) {
				return d.err // names the node that does not respond
			} else if err != nil {
				return err
			}
		default:
			return d.err
		}
	}
}

// failedAttempt is one run of a whole call.
type failedAttempt struct {
	err  error
	took time.Duration
}

// explains reports whether an attempt says more than a later one that the deadline has ended. That one names whichever
// node it was asking, which is to blame only if it has kept the call waiting.
func (a failedAttempt) explains(last failedAttempt) bool {
	return a.err != nil && CodeOf(last.err) == Unavailable && last.took < a.took+silence
}

// route is one round over the replicas of a chunk.
type route struct {
	shardMap *placement.Map
	replicas []*node // the most promising first
	current  int     // index of the one that is being tried
}

// route finds the replicas of a page in the client's shard map, which must be known.
func (c *Client) route(key pg.PageKey, at Position, pages int) (r route, err error) {
	r.shardMap = c.shardMap.Load()
	owners := r.shardMap.ReplicasOf(key)
	addresses := make([]string, len(owners))
	for i, o := range owners {
		addresses[i] = r.shardMap.Nodes[o].Address
	}
	r.replicas, err = c.ordered(addresses, at, pages)
	return r, err
}

// alternative returns the replica after the current one, or nil if there is none or it is suspect.
func (r *route) alternative() *node {
	if next := r.current + 1; next < len(r.replicas) && !r.replicas[next].suspect.Load() {
		return r.replicas[next]
	}
	return nil
}

// errNoOwner is the failure of a round without replicas.
func (r *route) errNoOwner(key pg.PageKey) error {
	return Errorf(Unavailable, `cannot read %s: shard %d %w; run "everpage doctor" for the remedy`, key, r.shardMap.Shard(key), errNoReplica)
}

// situation collects the policy's input. began is a reading of the client's clock; r is nil for a whole call.
func (c *Client) situation(ctx context.Context, began time.Duration, r *route) situation {
	s := situation{cancelled: ctx.Err() != nil, closed: c.ctx.Err() != nil, elapsed: time.Since(c.created) - began}
	_, s.deadline = ctx.Deadline()
	if r != nil {
		s.nodes, s.replicas, s.untried = len(r.shardMap.Nodes)+len(r.shardMap.Others), len(r.replicas), max(0, len(r.replicas)-r.current-1)
		s.nextSuspect = s.untried > 0 && r.alternative() == nil
		s.mapChanged = c.shardMap.Load() != r.shardMap
	}
	return s
}

// readChunk reads blocks of one chunk, trying its replicas for as long as chunkPolicy says so.
func (c *Client) readChunk(ctx context.Context, q *query) (pg.LSN, error) {
	c.counts.requests.Add(1)
	c.budget.earn()
	var policy chunkPolicy
	began := time.Since(c.created)
	var reporters []*node // of a lost page
	key := pg.PageKey{RelFork: q.rel, Block: q.blocks[0]}
	r, err := c.route(key, q.at, len(q.blocks))
	for err == nil {
		var n *node
		var f failure
		if len(r.replicas) == 0 {
			f = classify(r.errNoOwner(key))
		} else {
			var limit time.Duration
			n = r.replicas[r.current]
			q.wait, limit = policy.limits(len(r.replicas), len(q.blocks), time.Duration(timeoutMS(ctx))*time.Millisecond)
			lsn, err := c.attempt(ctx, n, r.alternative(), q, limit)
			if err == nil {
				return lsn, nil
			}
			f = classify(err)
		}
		if f.reportsLoss() {
			reporters = append(reporters, n)
		}
		d := policy.decide(f, c.situation(ctx, began, &r))
		// A cancelled attempt reports the cause of the cancellation, which may be another node's failure.
		if d.action != reconnect && f.blamesNode() && ctx.Err() == nil {
			c.suspect(n)
		}
		switch d.action {
		case reconnect:
			n.dropIdle()
		case nextReplica:
			r.current++
		case reroute, refreshMap, backOff:
			if !c.awaitRound(ctx, d, r.shardMap) {
				return 0, d.err
			}
			r, err = c.route(key, q.at, len(q.blocks))
		default:
			return 0, r.nameUnconfirmed(d.err, reporters)
		}
	}
	return 0, err
}

// awaitRound does what a decision requires before the next round. It returns false if the context ends meanwhile.
func (c *Client) awaitRound(ctx context.Context, d decision, routedBy *placement.Map) bool {
	if d.action == refreshMap {
		short, cancel := context.WithTimeout(ctx, refreshWait)
		defer cancel()
		if m, err := c.newerMap(short); err == nil && m != routedBy {
			return true
		}
	}
	return d.action == reroute || retry.Sleep(ctx, d.pause) == nil
}

// followMove runs a call that asks the hosts of the client's source, and runs it once more if none of them was available
// and the source turns out to have moved.
func followMove[T any](ctx context.Context, c *Client, call func() (T, error)) (T, error) {
	before := c.shardMap.Load()
	v, err := call()
	if CodeOf(err) != Unavailable || before == nil || len(before.Others) == 0 || ctx.Err() != nil {
		return v, err
	}
	short, cancel := context.WithTimeout(ctx, refreshWait)
	defer cancel()
	if now, mapErr := c.newerMap(short); mapErr != nil || slices.Equal(now.Nodes, before.Nodes) {
		return v, err
	}
	return call()
}

// withOwners runs a call other than a page read on the owners of a page, again with a newer shard map for as long as
// chunkPolicy says so.
func (c *Client) withOwners(ctx context.Context, at Position, key pg.PageKey, call func([]*node) error) error {
	var policy chunkPolicy
	began := time.Since(c.created)
	for {
		r, err := c.route(key, at, MaxBatch)
		if err != nil {
			return err
		}
		if len(r.replicas) == 0 {
			err = r.errNoOwner(key)
		} else if err = call(r.replicas); err == nil {
			return nil
		}
		d := policy.decideOwners(classify(err), c.situation(ctx, began, &r))
		if d.action != refreshMap {
			return d.err
		}
		m, err := c.newerMap(ctx)
		if err != nil || (m == r.shardMap && (len(m.Nodes)+len(m.Others) == 1 || retry.Sleep(ctx, d.pause) != nil)) {
			return d.err
		}
	}
}

package rpc

// This file tells clients how far the node has a lineage, so that they can find the latest position among all nodes.
// pageapi.Reach defines the answer, and follow.Promises keeps the promise in it.

import (
	"context"
	"time"

	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// A node that has spooled at most ingestSoon bytes more than it can read waits up to ingestWait for them. Its answer then
// covers the commits that it has acknowledged, and the nodes that it feeds.
const (
	ingestSoon = 1 << 20
	ingestWait = 10 * time.Millisecond
)

// reachingPages adds pageapi.Reacher to pages, and keeps batches from making their latest position stale.
type reachingPages struct {
	*pages
	n *Services
}

// ReadablePosition implements pageapi.PageCache.
func (p reachingPages) ReadablePosition(at pageapi.Position) (pageapi.Position, bool) {
	if at.LSN == 0 && !p.n.follow.KeepFresh(p.branch(at.Branch)) {
		return at, false
	}
	return p.pages.ReadablePosition(at)
}

// Position implements pageapi.Pages.
func (p reachingPages) Position(ctx context.Context, at pageapi.Position, wait time.Duration) (pageapi.Position, error) {
	if branch := p.branch(at.Branch); at.LSN == 0 && !p.n.follow.KeepFresh(branch) {
		p.awaitBriefly(ctx, branch, p.Readable(branch)+1) // the batch may be empty
	}
	return p.pages.Position(ctx, at, wait)
}

func (p reachingPages) awaitBriefly(ctx context.Context, branch uint32, lsn pg.LSN) {
	ctx, cancel := context.WithTimeout(ctx, ingestWait)
	defer cancel()
	_ = p.store.Wait(ctx, branch, lsn) // the caller takes what is readable then
}

// ReachNow implements pageapi.Reacher.
func (p reachingPages) ReachNow(branch uint32) (pageapi.Reach, bool) {
	at, ok := p.ReadablePosition(pageapi.Position{Branch: branch})
	if !ok || p.n.withheldFor(at.Branch) > 0 {
		return pageapi.Reach{}, false
	}
	r := p.n.reachAt(at)
	return r, !awaitsIngest(r)
}

// Reach implements pageapi.Reacher.
func (p reachingPages) Reach(ctx context.Context, branch uint32) (pageapi.Reach, error) {
	at, err := p.Position(ctx, pageapi.Position{Branch: branch}, resolveWait)
	if err != nil {
		return pageapi.Reach{}, err
	}
	r := p.n.reachAt(at)
	if awaitsIngest(r) {
		p.awaitBriefly(ctx, r.Branch, r.Spooled)
		r.Readable = max(r.Readable, p.Readable(r.Branch))
	}
	return r, nil
}

func awaitsIngest(r pageapi.Reach) bool {
	return r.Feeder == "" && r.Readable < r.Spooled && r.Spooled-r.Readable <= ingestSoon
}

// reachAt completes the latest position of a lineage with the end of its spool, and with a promise if possible.
func (n *Services) reachAt(at pageapi.Position) pageapi.Reach {
	r := pageapi.Reach{Branch: at.Branch, Readable: at.LSN}
	if n.mayPromise(at.Branch) {
		feeder, spooled := n.follow.Promises.Make(at.Branch)
		if feeder != "" && n.mayPromise(at.Branch) { // a new main may have been told just before the promise was recorded
			r.Feeder, r.Promised = feeder, follow.PromiseLasts
			r.Spooled = max(spooled, at.LSN)
			return r
		}
	}
	if spool := n.follow.Files.Spool(at.Branch); spool != nil {
		r.Spooled = spool.Durable()
	}
	return r
}

// mayPromise is false on Raft's leader, which clients must ask because it is the first to know that main has moved.
func (n *Services) mayPromise(branch uint32) bool {
	return branch == n.home().pages.main() && !n.opt.Server.cluster.IsLeader()
}

// withheldFor returns for how long the node must not tell the latest LSN of a new main. Clients that rely on a promise for
// the former main would go on reading that one, after another client has seen the new one.
func (n *Services) withheldFor(branch uint32) time.Duration {
	promised, left := n.follow.Promises.Remaining()
	if left == 0 || promised == branch || promised == n.home().pages.main() {
		return 0
	}
	return left
}

// awaitPromises waits until the node may tell the latest LSN of a lineage.
func (n *Services) awaitPromises(ctx context.Context, branch uint32) error {
	if left := n.withheldFor(branch); left > 0 {
		return coded(retry.Sleep(ctx, left))
	}
	return nil
}

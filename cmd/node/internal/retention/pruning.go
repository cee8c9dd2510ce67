package retention

import (
	"context"
	"time"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// The horizon of an expired lineage stands still, so its passes are triggered by what its descendants release.

// pruneEvery is the interval between estimates, each of which scans some of main's metadata.
const pruneEvery = time.Minute

// publishRetained keeps the page store informed of the remaining reads until ctx ends.
func (r *Retention) publishRetained(ctx context.Context) error {
	for {
		s, changed := r.opt.Cluster.Watch()
		r.store.SetRetained(retainedLineages(s))
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

// prune collects expired lineages when that is worthwhile, until ctx ends.
func (r *Retention) prune(ctx context.Context) error {
	for {
		if err := retry.Sleep(ctx, r.opt.Duties.Scale(pruneEvery)); err != nil {
			return err
		}
		for _, branch := range r.store.Branches() {
			if r.worthPruning(ctx, branch) {
				_, _ = r.pass(ctx, branch, chunk.CollectOptions{BytesPerSecond: r.opt.Rate, Resume: true}) // it reports its outcome
			}
		}
	}
}

// worthPruning reports whether enough of an expired lineage was released since its last pass.
func (r *Retention) worthPruning(ctx context.Context, branch uint32) bool {
	now, err := r.store.Released(ctx, branch)
	if err != nil {
		return true // the pass reports the error
	}
	if now.Readers == 0 {
		return false
	}
	last := r.store.LastPass(branch).Released
	if now.Readers != last.Readers {
		return true
	}
	var size uint64
	for shard := range placement.Shard(r.store.Shards()) {
		bytes, err := r.store.ShardBytes(branch, shard)
		if err != nil {
			return true
		}
		size += bytes
	}
	return now.PagesSince(last)*pg.BlockSize >= int64(max(collectLeast, size/collectWorth))
}

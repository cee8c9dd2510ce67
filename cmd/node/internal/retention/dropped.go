package retention

import (
	"context"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// The page store keeps one key for a dropped relation file until the backup has none of its pages (chunk/forget.go).
// This file tells it what the backup has.

const (
	// These bound the delay of a pass while the object store is slow or unavailable.
	servedTimeout = 30 * time.Second
	searchTimeout = 5 * time.Minute

	searchLeast = 500 // the keys of fewer files cost less than the requests that search the layers for them
	forgetEvery = 6 * time.Hour
)

// forgetDropped looks at the dropped files from time to time, until ctx ends. The backup may give up their pages long
// after the last pass over a lineage that is quiet or has ended.
func (r *Retention) forgetDropped(ctx context.Context) error {
	for {
		if err := retry.Sleep(ctx, forgetEvery); err != nil {
			return err
		}
		for _, branch := range r.store.Branches() {
			if err := r.forgetDroppedOf(ctx, branch); err != nil {
				r.opt.Log.Info("the keys of dropped relations stay until the next pass", "branch", branch, "reason", err)
			}
		}
	}
}

func (r *Retention) forgetDroppedOf(ctx context.Context, branch uint32) error {
	if err := r.one.LockContext(ctx); err != nil {
		return err
	}
	defer r.one.Unlock()
	p, ok := r.store.Progress(branch)
	if !ok || p.Horizon == 0 || p.Unsharded {
		return nil
	}
	served := func(ctx context.Context) chunk.Served { return r.served(ctx, branch) }
	_, err := r.store.ForgetDropped(ctx, branch, chunk.CollectOptions{BytesPerSecond: r.opt.Rate, Backup: served})
	return err
}

// served implements chunk.CollectOptions.Backup.
func (r *Retention) served(ctx context.Context, branch uint32) chunk.Served {
	s := r.opt.Cluster.State()
	if !r.hasBackup(s) {
		return chunk.Served{From: ^pg.LSN(0)}
	}
	if r.opt.Objects == nil {
		return chunk.Served{}
	}
	var refs []string
	for shard := range placement.Shard(s.Shards) {
		m, ok := s.Manifest(branch, shard)
		if !ok {
			return chunk.Served{}
		}
		refs = append(refs, m.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, servedTimeout)
	defer cancel()
	served, err := backup.Served(ctx, r.opt.Objects, refs)
	if err != nil {
		r.opt.Log.Info("the keys of dropped relations stay until the next pass", "branch", branch, "reason", err)
	}
	if search := served.Absent; search != nil {
		served.Absent = func(ctx context.Context, forks []pg.RelFork, upTo pg.LSN) ([]pg.RelFork, error) {
			if len(forks) < searchLeast {
				return nil, nil
			}
			ctx, cancel := context.WithTimeout(ctx, searchTimeout)
			defer cancel()
			return search(ctx, forks, upTo)
		}
	}
	return served
}

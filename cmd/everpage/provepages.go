package main

import (
	"context"
	"fmt"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file has the part of prove that needs no server. amcheck reads only heaps and B-trees, and the nodes do not know
// of a damaged layer until a page of it is read.

// readAllPages adds a failure for each relation that cannot be read. It does nothing for a state that is larger than the
// sample, or for a proof that cannot pass any more.
func (p *proof) readAllPages(ctx context.Context, client *pageapi.Client, at pageapi.Position, v *proved) error {
	if len(v.Failures)+len(v.Skipped) > 0 {
		return nil
	}
	src, err := client.Snapshot(ctx, at)
	if err != nil {
		return err
	}
	var size int64
	err = src.Relations(ctx, src.LSN(), func(r datadir.Relation) error {
		size += int64(r.Blocks) * pg.BlockSize
		return nil
	})
	if err != nil || size > p.sample {
		return err
	}
	const workers = 4
	if err := src.Scan(ctx, workers, nil); err != nil {
		return err
	}
	return src.Damaged(ctx, src.LSN(), func(d datadir.Damage) error {
		if d.Fork != pg.FSMFork {
			v.Failures = append(v.Failures, fmt.Sprintf("%s: %v", src.Major().RelationPath(d.RelFork, 0), d.Err))
		}
		return nil
	})
}

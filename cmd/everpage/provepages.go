package main

import (
	"context"
	"fmt"
	"os"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// This file has the part of prove that needs no server. amcheck reads only heaps and B-trees, and the nodes do not know
// of a damaged layer until a page of it is read.

// readAllPages adds a failure for each relation that cannot be read, unless the proof has already failed. A proof of the
// object store at a random moment also reads the latest state, because a restore needs newer layers than that moment does.
func (p *proof) readAllPages(ctx context.Context, client *pageapi.Client, at pageapi.Position, v *proved) error {
	if len(v.Failures) > 0 || (len(v.Skipped) > 0 && p.backup == nil) {
		return nil
	}
	if err := p.readState(ctx, client, at, v); err != nil {
		return err
	}
	if len(v.Failures) > 0 || p.latest == nil || *p.latest == at {
		return nil
	}
	return p.readState(ctx, client, *p.latest, v)
}

// readState reads the pages of one state. It spares a cluster that work if the state is larger than the sample.
func (p *proof) readState(ctx context.Context, client *pageapi.Client, at pageapi.Position, v *proved) error {
	src, err := client.Snapshot(ctx, at)
	if err != nil {
		return err
	}
	var size int64
	err = src.Relations(ctx, src.LSN(), func(r datadir.Relation) error {
		size += int64(r.Blocks) * pg.BlockSize
		return nil
	})
	if err != nil || (size > p.sample && p.backup == nil) {
		return err
	}
	progress := newProgress(os.Stderr, p.quiet)
	defer progress.Done()
	show := func(done int64) { progress.Show("reading all pages as of "+at.LSN.String(), done, size, "") }
	const workers = 4
	if err := src.Scan(ctx, workers, show); err != nil {
		return err
	}
	v.AllRead = true
	return src.Damaged(ctx, src.LSN(), func(d datadir.Damage) error {
		if d.Fork != pg.FSMFork {
			v.AllRead = false
			v.Failures = append(v.Failures, fmt.Sprintf("%s as of %s: %v", src.Major().RelationPath(d.RelFork, 0), at.LSN, d.Err))
		}
		return nil
	})
}

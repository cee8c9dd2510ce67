package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// blackout kills the primary and every node, and starts the nodes without the primary: every byte below any flush LSN that one of them ever sent is to be
// readable again, from whichever node is asked.
func (r *run) blackout(ctx context.Context) error {
	if err := r.told(ctx); err != nil {
		return err
	}
	r.readers.still.Lock() // nobody is there to answer
	defer r.readers.still.Unlock()
	if err := r.primary.Kill9(ctx); err != nil {
		return err
	}
	for _, i := range r.random.Perm(r.o.nodes) {
		r.cluster.Nodes[i].Kill9()
		if err := retry.Sleep(ctx, r.between(0, 300)); err != nil {
			return err
		}
	}
	flushed := pg.LSN(r.load.flushed.Load())
	if err := retry.Sleep(ctx, r.between(0, 1000)); err != nil {
		return err
	}
	for _, i := range r.random.Perm(r.o.nodes) {
		if err := r.cluster.Nodes[i].StartAgain(ctx); err != nil {
			return err
		}
	}
	if err := r.readableTo(ctx, flushed); err != nil {
		return err
	}
	return r.primary.StartAgain(ctx)
}

// told waits until it was seen that a node has told the primary of something that it flushed.
func (r *run) told(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for r.load.flushed.Load() == 0 {
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return errors.New("no node has told the primary of anything that it flushed")
		}
	}
	return nil
}

// readableTo waits until each node by itself answers at an LSN.
func (r *run) readableTo(ctx context.Context, at pg.LSN) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	page := make(pg.Page, pg.BlockSize)
	fork := pg.RelFork{RelFileLocator: r.acks, Fork: pg.MainFork}
	for i, n := range r.cluster.Nodes {
		c, err := nodetest.Client(n.Address())
		if err != nil {
			return err
		}
		for {
			if _, err = c.Pages(ctx, pageapi.Position{Branch: r.branch, LSN: at}, fork, []pg.BlockNumber{0}, page); err == nil {
				break
			}
			if retry.Sleep(ctx, 100*time.Millisecond) != nil {
				err = fmt.Errorf("without the primary node%d does not answer at %s, which a node had said it flushed: %w", i+1, at, err)
				break
			}
		}
		if err = errors.Join(err, c.Close()); err != nil {
			return err
		}
	}
	return nil
}

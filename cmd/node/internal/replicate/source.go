package replicate

import (
	"context"
	"fmt"
	"time"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
)

// Versions implements chunk.LayerSource: it gets the versions of pages that this node owns but doesn't have yet from other replicas, or from the object store.
func (n *Replicas) Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]chunk.PageVersion, error) {
	lists, err := n.VersionsFrom(ctx, branch, key, 1, at)
	if err != nil {
		return nil, err
	}
	return lists[0], nil
}

// VersionsFrom implements chunk.PagesSource. Other replicas tell the versions of one page.
func (n *Replicas) VersionsFrom(ctx context.Context, branch uint32, key pg.PageKey, pages int, at pg.LSN) ([][]chunk.PageVersion, error) {
	began := time.Now()
	of := n.cluster.State().ChunkPlace(placement.ChunkOf(key, n.store.SegmentBlocks()))
	var errs []error
	for _, address := range peer.Replicas(n.cluster, of) {
		list, here, err := n.peers.Versions(ctx, address, branch, key, at)
		if err == nil && !here {
			err = chunk.WithFinding(fmt.Errorf("node %s: %w", address, chunk.ErrNotHere), chunk.NoCopy)
		}
		if err == nil {
			n.opt.Took(false, time.Since(began))
			return [][]chunk.PageVersion{list}, nil
		}
		errs = append(errs, err)
	}
	if n.opt.Objects != nil {
		lists, err := n.opt.Objects.VersionsFrom(ctx, branch, key, pages, at)
		if err == nil {
			n.opt.Took(true, time.Since(began))
			return lists, nil
		}
		errs = append(errs, err)
	}
	if len(errs) == 0 {
		errs = append(errs, chunk.WithFinding(chunk.ErrNotHere, chunk.NoCopy))
	}
	err := chunk.JoinCopies(errs...)
	if chunk.IsLost(err) {
		return nil, err
	}
	return nil, fmt.Errorf(`could not read %s from elsewhere (see "everpage doctor"): %w`, of, err)
}

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cmd/internal/freespace"
	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// freeSpaceWait bounds the wait for free space maps. A primary works without them, and its clients are waiting.
const freeSpaceWait = 500 * time.Millisecond

const freeSpaceRemedy = `"vacuumdb --all --disable-page-skipping" finds it again, by reading all pages`

// carryFreeSpace gives the successor of a primary the free space maps that the nodes have of it. It never fails.
func (r *restore) carryFreeSpace(ctx context.Context, src *pageapi.Snapshot, tree *datadir.Tree) {
	if !r.inPlace {
		return
	}
	packed, err := r.fetchFreeSpace(ctx, src, tree)
	if err != nil {
		if r.disk > 0 { // other restores seldom follow a primary that sends its maps
			tree.Notes = append(tree.Notes, lostFreeSpaceNote(err))
		}
		return
	}
	maps, omitted, err := freespace.Unpack(packed)
	if err != nil {
		tree.Notes = append(tree.Notes, lostFreeSpaceNote(err))
		return
	}
	maps.AddTo(tree)
	if omitted > 0 {
		tree.Notes = append(tree.Notes, fmt.Sprintf("the free space maps were too large to be carried over in full, "+
			"so tables may not reuse %s of their free space; %s", values.Size(omitted), freeSpaceRemedy))
	}
}

func lostFreeSpaceNote(reason error) string {
	return fmt.Sprintf("the free space maps were not carried over (%v), so tables may not reuse their free space; %s",
		reason, freeSpaceRemedy)
}

// fetchFreeSpace returns the packed maps that suit a tree, or the reason why there are none.
func (r *restore) fetchFreeSpace(ctx context.Context, src *pageapi.Snapshot, tree *datadir.Tree) ([]byte, error) {
	if !r.purpose.Latest { // before a large DELETE, the first insert would try every page that it has freed
		return nil, errors.New("they may be newer than the target")
	}
	if len(tree.Damaged) > 0 || tree.Salvage != nil {
		return nil, errors.New("they could lead inserts to damaged pages")
	}
	cluster, err := src.Cluster(ctx, src.LSN())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, freeSpaceWait)
	defer cancel()
	key := pageapi.FreeSpaceKey{SystemID: cluster.Control.SystemID, Timeline: cluster.Control.Copy.Timeline}
	packed, err := r.client.GetFreeSpace(ctx, key)
	if err != nil {
		return nil, err
	}
	if len(packed) == 0 {
		return nil, errors.New("the nodes have none; only a primary with --disk sends them")
	}
	return packed, nil
}

package takeover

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

// CarryFreeSpace gives a successor the free space maps that the nodes have of its predecessor, and notes in the tree what
// was corrupt or too large. latest says that it has no target. If there are none that suit it, the result says why.
func CarryFreeSpace(ctx context.Context, pages *pageapi.Client, src *pageapi.Snapshot, tree *datadir.Tree, latest bool) (absent string) {
	packed, err := fetchFreeSpace(ctx, pages, src, tree, latest)
	if err != nil {
		return lostFreeSpaceNote(err)
	}
	maps, omitted, err := freespace.Unpack(packed)
	if err != nil {
		tree.Notes = append(tree.Notes, lostFreeSpaceNote(err))
		return ""
	}
	maps.AddTo(tree)
	if omitted > 0 {
		tree.Notes = append(tree.Notes, fmt.Sprintf("the free space maps were too large to be carried over in full, "+
			"so tables may not reuse %s of their free space; %s", values.Size(omitted), freeSpaceRemedy))
	}
	return ""
}

func lostFreeSpaceNote(reason error) string {
	return fmt.Sprintf("the free space maps were not carried over (%v), so tables may not reuse their free space; %s",
		reason, freeSpaceRemedy)
}

// fetchFreeSpace returns the packed maps that suit a tree, or the reason why there are none.
func fetchFreeSpace(ctx context.Context, pages *pageapi.Client, src *pageapi.Snapshot, tree *datadir.Tree, latest bool) ([]byte, error) {
	if !latest { // before a large DELETE, the first insert would try every page that it has freed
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
	packed, err := pages.GetFreeSpace(ctx, key)
	if err != nil {
		return nil, err
	}
	if len(packed) == 0 {
		return nil, errors.New("the nodes have none; only a primary with --disk sends them")
	}
	return packed, nil
}

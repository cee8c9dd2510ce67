package rpc

import (
	"context"
	"slices"

	"everpage/chunk/ingest"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/branchrpc"
	"everpage/pageapi"
	"everpage/wal"
)

// branchService adds the transfer of WAL and layers to the management of branches.
type branchService struct {
	*branchrpc.Service
	n *Services
}

func newBranchService(n *Services) *branchService {
	home := n.home()
	return &branchService{n: n, Service: &branchrpc.Service{
		Cluster: n.cluster, Source: home.cluster, IsBranch: n.isBranch, Named: n.opt.Named, Store: n.store,
		Connect: n.opt.Connect, SetTimeline: home.setTimeline, AwaitRoot: home.awaitRoot, OwnerOf: ownerOf, Status: adminError,
		Readable: func(ctx context.Context, at pageapi.Position) (pageapi.Position, error) {
			return home.pages.Position(ctx, at, resolveWait)
		},
		CaptureFiles: func(ctx context.Context, at pageapi.Position) {
			if at.Branch == home.pages.main() {
				home.refreshFiles(ctx, at.Branch, at.LSN)
			}
		},
	}}
}

// setTimeline gives a branch the timeline after the one at its fork, as a clone gets. Branches of branches share it, since
// no server ever follows one of them.
func (n *Services) setTimeline(c *command.PutNamedBranch) error {
	control, err := ingest.LoadState(n.store, c.Parent, c.Fork)
	if err != nil {
		return coded(err)
	}
	if parent := n.cluster.State().Named.Number(c.Parent); parent != nil && parent.Timeline == control.Timeline {
		c.Timeline, c.History = parent.Timeline, parent.History
		return nil
	}
	h, ok := n.pages.history(c.Parent, control.Timeline)
	if !ok {
		return pageapi.Errorf(pageapi.Internal, "the history of timeline %d is unknown", control.Timeline)
	}
	left := wal.HistoryEntry{Timeline: h.Timeline, Switch: c.Fork, Reason: "branched by everpage"}
	c.Timeline = h.Timeline + 1
	c.History = wal.History{Timeline: c.Timeline, Parents: append(slices.Clip(h.Parents), left)}.Format()
	return nil
}

package rpc

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cmd/node/internal/replicate"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// removeNode removes the member with an ID, if that is safe.
func (a *admin) removeNode(ctx context.Context, id string, r *pb.SetNodeRequest) error {
	slot, err := stream.NodeSlot(a.n.opt.ClusterName, r.Name)
	if err != nil {
		return adminError(err)
	}
	removal := command.RemoveNode{ID: id, Force: r.Force, Slot: slot}
	err = a.n.cluster.RemoveMember(ctx, removal, func(ctx context.Context) error { return a.checkRemoval(ctx, id, r) })
	if status.Code(err) == codes.FailedPrecondition {
		return err
	}
	return adminError(err)
}

// checkRemoval fails if the quorum, the commits of a primary, a source, a branch or a history needs the node.
func (a *admin) checkRemoval(ctx context.Context, id string, r *pb.SetNodeRequest) error {
	if err := a.n.cluster.MayRemove(id); err != nil {
		return status.Errorf(codes.FailedPrecondition, "could not remove node %s: %v", r.Name, err)
	}
	if r.Force {
		return nil
	}
	if alive, _ := a.n.cluster.Alive(id); alive {
		if err := a.checkStreamsMayEnd(ctx, id, r.Name); err != nil {
			return err
		}
	}
	if err := a.n.checkBranchesWithout(ctx, id); err != nil {
		return status.Errorf(codes.FailedPrecondition, "cannot remove node %s: %v; drain it and try again later, or use --force", r.Name, err)
	}
	if err := a.n.checkHistoriesWithout(ctx, id); err != nil {
		return status.Errorf(codes.FailedPrecondition, "cannot remove node %s: %v; drain it and try again later, or use --force", r.Name, err)
	}
	return nil
}

// checkHistoriesWithout fails if a node may have the last copy of a shard of any source.
func (n *Services) checkHistoriesWithout(ctx context.Context, node string) error {
	for _, view := range n.cluster.State().Views() {
		if view.Node(node) == nil || view.Source.Purging() {
			continue
		}
		copies := replicate.Copies{Cluster: n.cluster.Source(view.Source.ID), Peers: n.peers.For(view.SourceName())}
		for _, running := range n.opt.Server.Running() {
			if running.source.ID == view.Source.ID {
				copies.Store = running.store
			}
		}
		if err := copies.CheckRedundant(ctx, node); err != nil {
			return fmt.Errorf("in source %q, %w", view.SourceName(), err)
		}
	}
	return nil
}

func (a *admin) checkStreamsMayEnd(ctx context.Context, id, name string) error {
	if err := a.n.follow.Host.CheckRemoval(ctx, id); err != nil {
		return status.Errorf(codes.FailedPrecondition, "cannot remove node %s: %v; change that setting first, or use --force", name, err)
	}
	for _, src := range a.n.cluster.State().Sources {
		if src.Standbys.Lists(name) {
			return status.Errorf(codes.FailedPrecondition, "cannot remove node %s: commits of source %q may wait for it; "+
				"remove it from synchronous_standby_names on the primary first, or stop the node", name, src.Name)
		}
		if h := src.Host(id); h != nil && h.Leaving && !src.Purging() {
			return status.Errorf(codes.FailedPrecondition, "cannot remove node %s: it is still handing over source %q, "+
				"and may have the only copy of some WAL; try again later, or use --force", name, src.Name)
		}
	}
	return nil
}

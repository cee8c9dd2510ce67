package rpc

// This file lets nodes compare their object stores. Package reconcile explains marks.

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/reconcile"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

var errNoStore = status.Error(codes.FailedPrecondition, "this node has no object store; start it with --store")

// FindMark implements pb.NodeServiceServer.
func (s *nodeService) FindMark(ctx context.Context, r *pb.FindMarkRequest) (*pb.FindMarkResponse, error) {
	node, objects := s.n.cluster.ID(), s.n.objects
	if objects == nil {
		return &pb.FindMarkResponse{Node: node}, nil
	}
	found, confirmed, err := objects.Backend.Identity.Find(ctx, r.Mark)
	if err != nil {
		return nil, storeStatus(err)
	}
	return &pb.FindMarkResponse{Node: node, Store: pg.Text(objects.Store.String()), Found: found, Confirmed: confirmed}, nil
}

// RenewMark implements pb.NodeServiceServer.
func (s *nodeService) RenewMark(ctx context.Context, _ *pb.RenewMarkRequest) (*pb.RenewMarkResponse, error) {
	if s.n.objects == nil {
		return nil, errNoStore
	}
	return &pb.RenewMarkResponse{}, storeStatus(s.n.objects.Backend.Identity.Renew(ctx))
}

// hasBackup reports whether the cluster has an object store, even if this node lacks it.
func (n *Services) hasBackup(s *fsm.State) bool { return n.objects != nil || s.StoreMark != "" }

// leaderWait bounds how long a listing of the backup waits for the leader.
const leaderWait = 2 * time.Second

// noteWrongStore corrects a listing if this node or the leader does not have the cluster's store. A follower otherwise
// reports no lag of the archive, because that is the leader's job.
func (s *backupService) noteWrongStore(ctx context.Context, resp *pb.BackupsResponse) {
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	c := s.n.cluster
	nodes := reconcile.Nodes{Cluster: c, Peers: s.n.peers}
	leader := c.State().Node(c.Leader())
	err := s.n.objects.Backend.Identity.Wrong()
	switch {
	case err != nil:
		resp.Error = err.Error()
	case leader != nil && leader.ID != c.ID() && nodes.IsUnconfirmed(ctx, leader.ID):
		err = fmt.Errorf("no WAL is archived, because the leader, %s, is not known to have the cluster's object store", leader.Name)
	default:
		return
	}
	if a := resp.Archive; a != nil { // all WAL since the last upload of pages may be missing
		a.Error, a.LagBytes, a.LagSeconds = err.Error(), resp.LagBytes, resp.LagSeconds
	}
}

package rpc

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	"everpage/pageapi/access"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// A limited certificate reaches only the Services of its own sources (see choose), and those know of no others. This
// file has what remains: the calls that show the nodes, which all sources share.

// checkLimit refuses a limit that a new certificate cannot have.
func (n *Services) checkLimit(ctx context.Context, who pki.Identity) error {
	if err := who.CheckLimit(); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if !who.Limited() {
		return nil
	}
	if err := n.cluster.ReadBarrier(ctx); err != nil {
		return adminError(err)
	}
	state := n.cluster.State()
	for _, name := range who.Sources {
		if err := command.CheckSourceName(name); err != nil {
			return status.Error(codes.InvalidArgument, err.Error())
		}
		if b, _ := fsm.FindNamed(state, name); b != nil && who.Role != pki.Developer {
			return status.Errorf(codes.InvalidArgument, "%q is a branch, and its pages hold all data of its source; name the source, or use the role developer", name)
		}
		if _, err := choose(state, who, name, access.OneSource); err != nil {
			return pageapi.StatusError(err)
		}
	}
	return nil
}

// hideShared removes what a source's status repeats from all sources: warnings that quote the Raft log, and how much of
// each node's disk budget is in use.
func hideShared(st *pb.StatusResponse) {
	for _, n := range st.Nodes {
		n.Budget = nil
		n.Warnings = slices.DeleteFunc(n.Warnings, func(w string) bool {
			return strings.Contains(w, "Raft log") || strings.Contains(w, "last known cluster state")
		})
	}
}

// answerWithoutSource shows the nodes to a caller who may not see the default source, as if that were unused.
func (s *Server) answerWithoutSource(ctx context.Context, c *call, state *fsm.State) error {
	home := s.hosted.get("").services
	switch c.method {
	case pb.PageService_GetShardMap_FullMethodName:
		m := &placement.Map{Epoch: 1, SegmentBlocks: state.SegmentBlocks, Nodes: state.ClientMap().Nodes, Replicas: make([][]int, state.Shards)}
		id := pageapi.Identity{Cluster: state.ID, Source: command.DefaultSource, SourceUnused: true}
		return c.replyWithMap(ctx, (&absent{shardMap: m, identity: id}).server())
	case pb.AdminService_Status_FullMethodName:
		return c.reply(nodesOnly(home.clusterStatus(ctx)))
	}
	return pageapi.StatusError(errNoSource)
}

// nodesOnly copies those fields of a status that say nothing of any source.
func nodesOnly(all *pb.StatusResponse) *pb.StatusResponse {
	const detached = follow.StateDetached
	resp := &pb.StatusResponse{Cluster: all.Cluster, Leader: all.Leader, Shards: all.Shards, Replicas: all.Replicas, Follow: &pb.FollowStatus{State: detached}}
	for _, n := range all.Nodes {
		x := &pb.NodeStatus{
			Name: n.Name, Address: n.Address, Id: n.Id, Zone: n.Zone, State: n.State, Alive: n.Alive, Leader: n.Leader, Voter: n.Voter,
			Version: n.Version, UptimeSeconds: n.UptimeSeconds, DiskFreeBytes: n.DiskFreeBytes, RssBytes: n.RssBytes,
		}
		if n.Health != nil { // the node has responded
			x.FollowState, x.Health = detached, &pb.NodeHealth{ClockUs: n.Health.ClockUs, DiskBytes: n.Health.DiskBytes}
		}
		resp.Nodes = append(resp.Nodes, x)
	}
	return resp
}

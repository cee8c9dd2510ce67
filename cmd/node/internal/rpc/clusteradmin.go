package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/survey"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// nodesProgress asks all nodes how far they are, this one included. Those that don't answer in time are missing.
func (n *Services) nodesProgress(ctx context.Context) map[string]*pb.NodeProgress {
	out := n.peers.Progress(ctx, n.cluster)
	out[n.cluster.ID()] = n.progress()
	return out
}

// clusterStatus is the state of all nodes as far as this one can tell.
func (n *Services) clusterStatus(ctx context.Context) *pb.StatusResponse {
	s := n.cluster.State()
	resp := &pb.StatusResponse{Cluster: n.opt.ClusterName, Follow: followToWire(n.follow.Status()), Shards: s.Shards, Replicas: uint32(s.WantReplicas())}
	n.opt.Latest.Describe(resp.Follow)
	progress := n.nodesProgress(ctx)
	if p := progress[s.Follow.Importer]; s.Follow.Importer != n.cluster.ID() && p.GetFollowState() == follow.StateStopped { // all wait for that node
		resp.Follow.State = p.FollowState
		resp.Follow.Message = fmt.Sprintf("node %s is taking the base backup: %s", s.Node(s.Follow.Importer).Name, p.FollowMessage)
	}
	voters := map[string]bool{}
	if servers, err := n.cluster.Servers(); err == nil {
		for _, x := range servers {
			voters[x.ID] = x.Voter
		}
	}
	replicas := n.Replicas()
	resp.MissingReplicas, resp.JoiningReplicas = uint32(replicas.Missing), uint32(replicas.Joining)
	writes := n.opt.Usage.WriteShares(s.Map)
	for _, x := range s.Nodes {
		alive, _ := n.cluster.Alive(x.ID)
		ns := &pb.NodeStatus{
			Name: x.Name, Address: x.PageAddress, Id: x.ID, Zone: x.Zone, State: string(x.State),
			Alive: alive, Leader: x.ID == n.cluster.Leader(), Voter: voters[x.ID],
			FullShards: replicas.full[x.ID], JoiningShards: replicas.joining[x.ID], WriteShare: writes[x.ID],
		}
		if ns.Leader {
			resp.Leader = x.Name
		}
		if p := progress[x.ID]; p != nil {
			ns.Version, ns.UptimeSeconds = p.Version, p.UptimeSeconds
			ns.StoreBytes, ns.SpoolBytes, ns.DiskFreeBytes, ns.RssBytes = p.StoreBytes, p.SpoolBytes, p.DiskFreeBytes, p.RssBytes
			ns.FollowState, ns.FollowMessage, ns.Warnings = p.FollowState, p.FollowMessage, p.Warnings
			ns.Feeder = p.Feeder
			ns.Collecting, ns.Budget, ns.LocalHistory, ns.Health = p.Collecting, p.Budget, p.LocalHistory, p.Health
			ns.PageReads, ns.UnusualTransactions = p.PageReads, p.UnusualTransactions
			for _, b := range p.Branches {
				if b.Branch == s.Main {
					ns.DurableLsn, ns.ReadableLsn = b.SpoolDurable, b.Readable
				}
			}
		}
		resp.Nodes = append(resp.Nodes, ns)
	}
	resp.Follow.Warnings = slices.Concat(resp.Follow.Warnings, storeWarnings(resp), dutyWarnings(resp))
	return resp
}

// ReplicaCount tells how many replicas shards have, as far as this node can see.
type ReplicaCount struct {
	Missing, Joining int // over all shards: that are not there, and that are on their way
	full, joining    map[string]uint32
}

// Replicas counts them.
func (n *Services) Replicas() ReplicaCount { return countReplicas(n.cluster) }

func countReplicas(source *cluster.Cluster) ReplicaCount {
	s := source.State()
	c := ReplicaCount{full: map[string]uint32{}, joining: map[string]uint32{}}
	for _, a := range s.Map {
		have := 0
		for _, r := range a.Replicas {
			if r.Role == placement.Joining {
				c.joining[r.Node]++
				c.Joining++
				continue
			}
			c.full[r.Node]++
			if alive, _ := source.Alive(r.Node); alive {
				have++
			}
		}
		c.Missing += max(0, s.WantReplicas()-have)
	}
	return c
}

// nodeNamed finds a node for an administrator.
func nodeNamed(s *cluster.State, name string) (string, error) {
	n := s.NodeNamed(name)
	if n == nil {
		return "", status.Errorf(codes.FailedPrecondition, `node %s is not a member of the cluster; run "everpage node list" to see the members`, name)
	}
	return n.ID, nil
}

func (a *admin) SetNode(ctx context.Context, r *pb.SetNodeRequest) (*pb.SetNodeResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	id, err := nodeNamed(a.n.cluster.State(), r.Name)
	if err != nil {
		return nil, err
	}
	var cmd command.Command
	switch r.Action {
	case "drain":
		cmd = &command.SetNodeState{ID: id, State: command.Draining}
	case "undrain":
		cmd = &command.SetNodeState{ID: id, State: command.Active}
	case "remove":
		return &pb.SetNodeResponse{}, a.removeNode(ctx, id, r)
	default:
		return nil, status.Errorf(codes.InvalidArgument, "unknown action %q", r.Action)
	}
	_, err = a.n.cluster.Propose(ctx, cmd)
	return &pb.SetNodeResponse{}, adminError(err)
}

func (a *admin) ListShards(context.Context, *pb.ListShardsRequest) (*pb.ListShardsResponse, error) {
	s := a.n.cluster.State()
	resp := &pb.ListShardsResponse{Epoch: s.MapEpoch}
	for i, x := range s.Map {
		info := &pb.ShardInfo{Shard: uint32(i), Epoch: x.Epoch}
		info.Replicas = a.replicasOf(s, x)
		resp.Shards = append(resp.Shards, info)
	}
	return resp, nil
}

func (a *admin) MoveShard(ctx context.Context, r *pb.MoveShardRequest) (*pb.MoveShardResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	s := a.n.cluster.State()
	to, err := nodeNamed(s, r.To)
	if err != nil {
		return nil, err
	}
	if int(r.Shard) >= len(s.Map) {
		return nil, status.Errorf(codes.FailedPrecondition, "shard %d does not exist: the cluster has %d shards, numbered from 0", r.Shard, len(s.Map))
	}
	if alive, _ := a.n.cluster.Alive(to); !alive {
		return nil, status.Errorf(codes.FailedPrecondition, "cannot move a shard to node %s: it does not respond", r.To)
	}
	from := ""
	if r.From != "" {
		if from, err = nodeNamed(s, r.From); err != nil {
			return nil, err
		}
		if s.Map[r.Shard].Replica(from) == nil {
			return nil, status.Errorf(codes.FailedPrecondition, "node %s has no replica of shard %d", r.From, r.Shard)
		}
	}
	_, err = a.n.cluster.Propose(ctx, &command.AddReplica{Of: command.Of{Shard: placement.Shard(r.Shard)}, Node: to, Epoch: s.Map[r.Shard].Epoch, Replaces: from})
	if errors.As(err, new(*cluster.RejectedError)) && a.n.cluster.State().Map[r.Shard].Epoch != s.Map[r.Shard].Epoch {
		return a.MoveShard(ctx, r) // the shard's placement has changed meanwhile
	}
	return &pb.MoveShardResponse{}, adminError(err)
}

// settings are what SetCluster can set.
var settings = []string{"replicas", "tls"}

func (a *admin) SetCluster(ctx context.Context, r *pb.SetClusterRequest) (*pb.SetClusterResponse, error) {
	if !slices.Contains(settings, r.Key) {
		return nil, status.Errorf(codes.InvalidArgument, "unknown setting %q: valid settings are %q", r.Key, settings)
	}
	if r.Key == "tls" {
		if r.Value != "required" && r.Value != "optional" {
			return nil, status.Errorf(codes.InvalidArgument, "invalid value %q for tls: must be required or optional", r.Value)
		}
		if r.Value == "required" {
			a.awaitCertificates(ctx)
		}
		_, err := a.n.cluster.Propose(ctx, &command.RequireTLS{Required: r.Value == "required"})
		return &pb.SetClusterResponse{}, adminError(err)
	}
	n, err := strconv.Atoi(r.Value)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "invalid value for %s: %q is not a number", r.Key, r.Value)
	}
	_, err = a.n.cluster.Propose(ctx, &command.SetReplicas{Replicas: n})
	return &pb.SetClusterResponse{}, adminError(err)
}

// walNotes says where received WAL ends, over all nodes, and whether all could be asked: a commit that waited for some of them is on at least one of those.
func (n *Services) walNotes(progress map[string]*pb.NodeProgress) []string {
	s := n.cluster.State()
	if len(s.Nodes) < 2 || progress == nil {
		return nil
	}
	hosts := survey.Hosts(n.cluster).With(progress, s.Main)
	newest := hosts.Newest()
	notes := []string{fmt.Sprintf("the WAL on the nodes ends at %s (on %s)", newest.End(), newest.Name)}
	for _, h := range hosts.In(survey.Unopened) {
		notes = append(notes, fmt.Sprintf("node %s has not opened its WAL yet: commits that only it acknowledged may lie beyond that LSN", h.Name))
	}
	if silent := hosts.In(survey.Silent).Names(); len(silent) > 0 {
		notes = append(notes, fmt.Sprintf("%d of %d nodes do not respond (%s): commits that only they acknowledged may lie beyond that LSN", len(silent), len(s.Nodes),
			strings.Join(silent, ", ")))
	}
	return notes
}

// announceWait is how long a node may take to tell the cluster of its certificate. It tries once a second, and needs a leader.
const announceWait = 5 * time.Second

// awaitCertificates waits a while for all nodes to say that they have a certificate. Right after a rolling restart some have not said it yet.
func (a *admin) awaitCertificates(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, announceWait)
	defer cancel()
	isSilent := func(n fsm.Node) bool { return n.Secrets == 0 }
	_, _ = a.n.cluster.Until(ctx, func(s *cluster.State) bool { // RequireTLS checks it again
		return s.Security.Secrets == 0 || !slices.ContainsFunc(s.Nodes, isSilent)
	})
}

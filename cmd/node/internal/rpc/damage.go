package rpc

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/cluster/placement"
	"everpage/cmd/node/internal/damage"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Repair starts a replay of the WAL where that helps, and lists what cannot be read.
func (a *admin) Repair(ctx context.Context, r *pb.RepairRequest) (*pb.RepairResponse, error) {
	from, err := a.n.opt.Damage.Repair(ctx, r.DryRun)
	if err != nil {
		return nil, adminError(err)
	}
	local, err := a.n.opt.Damage.Look(ctx)
	if err != nil {
		return nil, adminError(err)
	}
	relations, uninspected := a.n.clusterDamage(ctx, local, a.n.nodesProgress(ctx))
	return &pb.RepairResponse{FromLsn: uint64(from), Relations: relations, UninspectedShards: uninspected, Unredone: a.n.follow.Status().Unredone}, nil
}

// ListDamage implements pb.NodeServiceServer.
func (s *nodeService) ListDamage(ctx context.Context, _ *pb.ListDamageRequest) (*pb.ListDamageResponse, error) {
	report := s.n.opt.Damage.Known(ctx)
	return &pb.ListDamageResponse{Relations: damagedToWire(report.Relations), Partial: report.Partial}, nil
}

// clusterDamage adds the damage that the responding nodes know to that of this node, since each inspects only its own
// shards. It also counts the shards that no complete report covers.
func (n *Services) clusterDamage(
	ctx context.Context, local damage.Report, responding map[string]*pb.NodeProgress,
) (all []*pb.DamagedRelation, uninspected uint32) {
	all = damagedToWire(local.Relations)
	complete := map[string]bool{n.cluster.ID(): !local.Partial}
	others := n.peers.Damage(ctx, n.cluster, responding)
	for _, id := range slices.Sorted(maps.Keys(others)) {
		for _, r := range others[id].Relations {
			all = withDamage(all, r)
		}
		complete[id] = !others[id].Partial
	}
	reported := func(id string) bool { return complete[id] }
	return all, uninspectedShards(n.cluster.State().Layout(), reported)
}

// uninspectedShards counts the shards with pages of which no complete replica has reported.
func uninspectedShards(layout *placement.Layout, reported func(node string) bool) uint32 {
	uninspected := map[placement.Shard]bool{}
	for shard, a := range layout.Shards {
		if !slices.ContainsFunc(a.Serving(), reported) {
			uninspected[placement.Shard(shard)] = true
		}
	}
	for _, o := range layout.Chunks {
		if !slices.ContainsFunc(o.Serving(), reported) {
			uninspected[placement.ShardOf(o.Chunk, uint32(len(layout.Shards)))] = true
		}
	}
	return uint32(len(uninspected))
}

// withDamage adds another node's report of a relation to a list. Replicas report the same pages, so the counts cannot
// be added up: the larger one is kept, and the older cause.
func withDamage(list []*pb.DamagedRelation, r *pb.DamagedRelation) []*pb.DamagedRelation {
	i := slices.IndexFunc(list, func(listed *pb.DamagedRelation) bool { return listed.Path == r.Path })
	if i < 0 {
		return append(list, r)
	}
	listed := list[i]
	listed.Name = cmp.Or(listed.Name, r.Name)
	listed.Pages = max(listed.Pages, r.Pages)
	if r.SinceLsn < listed.SinceLsn {
		listed.SinceLsn = r.SinceLsn
		listed.Reason = r.Reason
	}
	return list
}

func damagedToWire(list []damage.Relation) (out []*pb.DamagedRelation) {
	for _, r := range list {
		out = append(out, &pb.DamagedRelation{Path: r.Path, Name: pg.Text(r.Name), Pages: uint64(r.Pages), SinceLsn: uint64(r.Since), Reason: r.Reason})
	}
	return out
}

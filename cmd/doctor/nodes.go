package doctor

import (
	"fmt"
	"slices"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file has the findings about nodes that are down, and about the replicas of shards.

const forceNewCluster = "stop a node that has all shards and run: everpage node force-new-cluster --data DIR --node NAME"

func nodes(r *Report) (list []Fault) {
	lacksQuorum := r.Status.GetLeader() == "" && !hasLiveMajority(r)
	for _, n := range r.Status.GetNodes() {
		if n.Alive {
			continue
		}
		f := Fault{
			Node: n.Name, Fault: "the node does not respond", Cause: "it is down, or " + n.Address + " is unreachable",
			Cure: "start it again with its own --data, as by systemctl start everpage; or, if it is permanently lost: everpage node remove " + n.Name +
				" (if it has the only replica of a shard, add --force and run doctor again: the history may need a recovery from the backup)",
			outage: outage{aNode, n.Name},
		}
		if lacksQuorum && n.Voter { // no node can be removed
			f.Cure = "start it again with its own --data, as by systemctl start everpage; or, if too many voters are permanently lost for a majority, " + forceNewCluster
		}
		list = append(list, f)
	}
	if r.Status.GetLeader() == "" {
		f := Fault{
			Fault: "the cluster has no leader", Cause: "no quorum: a majority of the voters are down or cannot reach each other",
			Cure: "start the nodes that are down; if they are lost, " + forceNewCluster,
		}
		if lacksQuorum {
			f.follows = deadNodes(r, (*pb.NodeStatus).GetVoter)
		}
		list = append(list, f)
	}
	return list
}

func hasLiveMajority(r *Report) bool {
	voters, alive := 0, 0
	for _, n := range r.Status.GetNodes() {
		if n.Voter {
			voters++
		}
		if n.Voter && n.Alive {
			alive++
		}
	}
	return 2*alive > voters
}

// HasDeadNode reports whether the cluster takes one of its nodes for dead.
func HasDeadNode(st *pb.StatusResponse) bool {
	return slices.ContainsFunc(st.GetNodes(), func(n *pb.NodeStatus) bool { return !n.Alive })
}

// UnreachableShards counts the shards whose complete replicas are all on dead nodes, and names those nodes. No other
// node serves such a shard, not even from the object store. A shard without any complete replica is lost instead.
func UnreachableShards(shards []*pb.ShardInfo) (count int, holders map[string]bool) {
	holders = map[string]bool{}
	for _, s := range shards {
		complete := slices.DeleteFunc(slices.Clone(s.Replicas), func(r *pb.ShardReplica) bool { return r.Role == "joining" })
		if len(complete) == 0 || slices.ContainsFunc(complete, (*pb.ShardReplica).GetAlive) {
			continue
		}
		count++
		for _, r := range complete {
			holders[r.Node] = true
		}
	}
	return count, holders
}

// UnreachableText describes a count of UnreachableShards.
func UnreachableText(count int) string {
	if count == 1 {
		return "1 shard has no reachable replica, so its pages cannot be read"
	}
	return fmt.Sprintf("%d shards have no reachable replica, so their pages cannot be read", count)
}

func unreachable(r *Report) []Fault {
	count, holders := UnreachableShards(r.Shards)
	if count == 0 {
		return nil
	}
	return []Fault{{
		Fault: UnreachableText(count), Cause: "all nodes that store them are down", Cure: "start one of those nodes; to find them: everpage shard list",
		follows: deadNodes(r, func(n *pb.NodeStatus) bool { return holders[n.Name] }),
	}}
}

// replicas separates the replicas that are on dead nodes, or were being copied to them, from others that are missing.
func replicas(r *Report) (list []Fault) {
	const startIt = "start the missing node, or add one: everpage serve --data DIR --join HOST:PORT"
	list = unreachable(r)
	var onDead, toDead uint32
	for _, n := range r.Status.GetNodes() {
		if n.Alive {
			continue
		}
		onDead += n.FullShards
		toDead += n.JoiningShards
		if n.JoiningShards > 0 {
			list = append(list, Fault{
				Fault: fmt.Sprintf("shards cannot be copied to node %s (%d remaining)", n.Name, n.JoiningShards), warning: true,
				Cause: "the node is down", Cure: startIt, follows: []outage{{aNode, n.Name}},
			})
		}
	}
	missing := r.Status.GetMissingReplicas()
	ofDead := min(missing, onDead+toDead)
	if ofDead > 0 {
		list = append(list, Fault{
			Fault: fmt.Sprintf("%d shard replicas are missing", ofDead), Cause: "a node is down", Cure: startIt,
			follows: deadNodes(r, func(n *pb.NodeStatus) bool { return n.FullShards+n.JoiningShards > 0 }),
		})
	}
	if missing == ofDead {
		return list
	}
	f := Fault{
		Fault: fmt.Sprintf("%d shard replicas are missing", missing-ofDead),
		Cause: "a node is down or was removed, or there are fewer nodes than replicas",
		Cure:  startIt,
	}
	if joining := r.Status.GetJoiningReplicas(); joining > toDead {
		f.Cause = fmt.Sprintf("%d of them are being copied", min(joining-toDead, missing-ofDead))
		f.Cure = "unless a node reports that it cannot fetch its shards, wait for the copies to finish: everpage shard list"
	}
	return append(list, f)
}

package doctor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

const retries = "correct that; the node retries"

// failDuty makes a duty of a node fail. The effect is its name.
func failDuty(n *pb.NodeStatus, name, check, cause, remedy string) *pb.DutyFailure {
	failure := &pb.DutyFailure{Check: check, Effect: name, Cause: cause, Remedy: remedy, Fault: true}
	n.Health.Duties = append(n.Health.Duties, &pb.Duty{Name: name, Failure: failure})
	return failure
}

// killSecond kills node2, which had 4 replicas.
func killSecond(r *Report) {
	r.Status.Nodes[1] = &pb.NodeStatus{Name: "node2", Address: "10.0.0.2:5430", FullShards: 4}
	r.Status.MissingReplicas, r.Stores = 4, r.Stores[:1]
}

func cutStore(r *Report) {
	for i, n := range r.Status.Nodes {
		r.Stores[i].Error = "connection refused"
		failDuty(n, "upload", "lag", "connection refused", "correct that, then run: everpage backup now")
	}
}

// outline has a line for each fault, the worst first, with its effects in brackets.
func outline(results []Result) string {
	var lines []string
	for _, f := range Faults(results) {
		line := strings.Join(strings.Fields(f.Check+" "+f.Source+" "+f.Node), " ") + ": " + f.Fault
		for _, e := range f.Effects {
			line += fmt.Sprintf(" [%s]", strings.Join(slices.Concat(strings.Fields(e.Source), []string{e.Effect}, e.Nodes), ", "))
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}

func TestOneCauseIsOneFault(t *testing.T) {
	const dead = "nodes node2: the node does not respond"
	const missing = " [4 shard replicas are missing]"
	first := func(r *Report) *pb.NodeStatus { return r.Status.Nodes[0] }
	for _, c := range []struct {
		what  string
		spoil func(*Report)
		want  string
		cure  string // is part of the first one
	}{
		{"a dead node", killSecond, dead + missing, "everpage node remove node2"},
		{"the only complete replica", func(r *Report) {
			killSecond(r)
			down := &pb.ShardReplica{Node: "node2", Role: "full"}
			r.Shards = []*pb.ShardInfo{
				{Replicas: []*pb.ShardReplica{down}},
				{Replicas: []*pb.ShardReplica{down, {Node: "node1", Role: "joining", Alive: true}}},
				{Replicas: []*pb.ShardReplica{down, {Node: "node1", Role: "leaving", Alive: true}}},
				{},
			}
		}, dead + " [2 shards have no reachable replica, so their pages cannot be read]" + missing, "start it again"},
		{"the target of copies", func(r *Report) {
			killSecond(r)
			r.Status.Nodes[1].FullShards, r.Status.Nodes[1].JoiningShards, r.Status.JoiningReplicas = 0, 4, 4
		}, dead + missing + " [shards cannot be copied to node node2 (4 remaining)]", "start it again"},
		{"the node that verified the backup", func(r *Report) {
			killSecond(r)
			first(r).Health.VerifiedUs = 0
		}, dead + missing, ""},
		{"a feeder and synchronous standby", func(r *Report) {
			killSecond(r)
			failDuty(first(r), "follow", "primary", "node 10.0.0.2:5430: connection refused", retries)
			failDuty(first(r), "commits", "primary", "synchronous_standby_names is 'ANY 2 (node1, node2)'", "start that standby")
		}, dead + " [follow, node1] [commits, node1]" + missing, "change synchronous_standby_names"},
		{"the quorum", func(r *Report) {
			killSecond(r)
			r.Status.Leader, first(r).Voter, r.Status.Nodes[1].Voter = "", true, true
		}, dead + " [the cluster has no leader]" + missing, "force-new-cluster"},
		{"other causes beside a dead node", func(r *Report) {
			killSecond(r)
			r.Status.MissingReplicas = 7
			failDuty(first(r), "commits", "primary", "synchronous_standby_names is 'node22'", "start that standby")
			failDuty(first(r), "fill", "replicas", "node2 had the last replica", "recover").Losses = []*pb.ReplicaLoss{{Branch: 1, Description: "lost"}}
		}, "damage: some pages of lineage 1 cannot be read\nprimary node1: commits (for 0 s)\n" + dead + missing +
			"\nreplicas: 3 shard replicas are missing\nreplicas node1: fill (for 0 s)", ""},
		{"a stopped primary", func(r *Report) {
			r.Primary, r.PrimaryError = nil, "connection refused"
			failDuty(first(r), "hold-slot", "slots", "connection refused", "allow the role")
		}, "primary: the node cannot connect to the primary [hold-slot, node1]", "start the primary"},
		{"the object store", cutStore, "object store: the nodes cannot use the object store [upload, node1, node2]", "everpage backup now"},
		{"the credentials of all nodes", func(r *Report) {
			cutStore(r)
			r.Stores[0].Denied, r.Stores[1].Denied = true, true
		}, "object store: the object store denies access [upload, node1, node2]", "provide the nodes with"},
		{"two causes at the object store", func(r *Report) {
			cutStore(r)
			r.Stores[0].Denied = true
		}, "object store node1: the object store denies access [upload, node1]\n" +
			"object store node2: the node cannot use the object store [upload, node2]", "provide the node with"},
		{"one node's way to the object store", func(r *Report) {
			cutStore(r)
			r.Stores[0].Error = ""
		}, "object store node2: the node cannot use the object store [upload, node2]\nlag node1: upload (for 0 s)", ""},
		{"a remedy of its own", func(r *Report) {
			r.Stores[0].Error = "it may not be the cluster's"
			failDuty(first(r), "reconcile", "object store", "the object store is empty", "run everpage backup now --rebuild")
		}, "object store node1: the node cannot use the object store\nobject store node1: reconcile (for 0 s)", ""},
	} {
		r := healthy()
		c.spoil(r)
		results := Run(r)
		if got := outline(results); got != c.want {
			t.Errorf("%s:\n%s\nwant\n%s", c.what, got, c.want)
			continue
		}
		worst := Faults(results)[0]
		if !strings.Contains(worst.Cure, c.cure) {
			t.Errorf("%s: the remedy lacks %q: %s", c.what, c.cure, worst.Cure)
		}
		for _, result := range results {
			folded := slices.ContainsFunc(worst.Effects, func(e Effect) bool { return e.Check == result.Name })
			if folded && len(result.Faults)+len(result.Unchecked) == 0 {
				t.Errorf("%s: check %s counts as passed", c.what, result.Name)
			}
		}
	}
}

// Sources share the nodes and the object store, but not their primaries.
func TestOutagesOfSeveralSources(t *testing.T) {
	for want, spoil := range map[string]func(*Report){
		"nodes node2: the node does not respond [a, 4 shard replicas are missing] [b, 4 shard replicas are missing]": killSecond,
		"object store a: the nodes cannot use the object store [b, the nodes cannot use the object store] " +
			"[a, upload, node1, node2] [b, upload, node1, node2]": cutStore,
		"primary a: the node cannot connect to the primary\nprimary b: the node cannot connect to the primary": func(r *Report) {
			r.Primary, r.PrimaryError = nil, "connection refused"
		},
	} {
		var sources []Source
		for _, name := range []string{"a", "b"} {
			r := healthy()
			spoil(r)
			sources = append(sources, Source{Status: &pb.SourceStatus{Name: name}, Report: r})
		}
		if got := outline(RunSources(sources[0].Report, sources)); got != want {
			t.Errorf("got\n%s\nwant\n%s", got, want)
		}
	}
}

func TestAnUploadIsAdvisedOnlyAfterTheDeadNodes(t *testing.T) {
	r := healthy()
	r.Info.Branches = []*pb.BranchInfo{{Number: 1}, {Number: 2, Parent: 1, Alias: "main"}}
	if found := onlyOlderLineages(r); len(found) != 1 || !strings.HasPrefix(found[0].Cure, "wait for the upload") {
		t.Errorf("with all nodes up: %+v", found)
	}
	killSecond(r)
	if found := onlyOlderLineages(r); len(found) != 1 || !strings.HasPrefix(found[0].Cure, "first start node2") {
		t.Errorf("with a node down: %+v", found)
	}
}

//go:build long

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// This file has the nodes of TestYearOfOperation, and the events of their disks, membership and addresses.

const yearShards = 2

type operatedNode struct {
	*nodetest.Node
	name string
	args []string // of every start
}

func (n *operatedNode) exited() bool {
	select {
	case <-n.Done():
		return true
	default:
		return false
	}
}

// launch starts a node with a new name and an empty data directory. The extra arguments apply to this start only.
func (o *operation) launch(extra ...string) (*operatedNode, error) {
	name := o.newName("node")
	args := []string{
		"--node", name, "--shards", fmt.Sprint(yearShards), "--segment-blocks", "16", "--store", o.bucket.URL("bucket", yearPrefix),
		"--archive-every", "500ms", "--gc-grace", "2s", "--wal-keep-size", "4MB", "--slot-grace", "10s",
	}
	n, err := nodetest.Start(o.t.Context(), nodetest.Config{
		Binary: everpage, Data: filepath.Join(o.dir, name), Args: slices.Concat(args, extra),
		Env: append(o.bucket.Env(), "EVERPAGE_TEST_SPEEDUP=5"),
	})
	if err != nil {
		return nil, err
	}
	o.t.Cleanup(n.Kill9)
	n.SetArgs(args...)
	return &operatedNode{Node: n, name: name, args: args}, nil
}

func (o *operation) addNode(extra ...string) *operatedNode {
	n, err := o.launch(extra...)
	noError(o.t, err)
	o.nodes = append(o.nodes, n)
	return n
}

// fillCluster joins nodes until the cluster has its size.
func (o *operation) fillCluster() {
	for len(o.nodes) < o.size {
		o.addNode("--join", o.nodes[0].Address())
	}
	o.settle()
}

// settle waits until every node knows exactly the expected members, all streaming, and all shards have their replicas.
func (o *operation) settle() {
	o.t.Helper()
	for _, n := range o.nodes {
		eventually(o.t, "the cluster has settled for "+n.name, func() (bool, string) {
			if len(o.runningNodes()) < len(o.nodes) {
				o.t.Fatal("a node has exited")
			}
			members, err := n.Members(o.t.Context())
			led := slices.ContainsFunc(members, func(m nodetest.Member) bool { return m.Leader })
			busy := slices.ContainsFunc(members, func(m nodetest.Member) bool {
				return !m.Alive || m.Follow != "streaming" || m.Full != yearShards || m.Joining > 0
			})
			return led && !busy && len(members) == len(o.nodes), fmt.Sprintf("%+v, error %v", members, err)
		})
	}
}

func (o *operation) runningNodes() []*operatedNode {
	return slices.DeleteFunc(slices.Clone(o.nodes), (*operatedNode).exited)
}

func (o *operation) anyNode() *operatedNode { return oneOf(o.rng, o.runningNodes()...) }

func (o *operation) kill(nodes ...*operatedNode) {
	for _, n := range nodes {
		n.Kill9()
	}
}

func (o *operation) start(nodes ...*operatedNode) {
	for _, n := range nodes {
		noError(o.t, n.StartAgain(o.t.Context()))
	}
}

// destroy kills nodes and deletes their data.
func (o *operation) destroy(nodes ...*operatedNode) {
	o.kill(nodes...)
	for _, n := range nodes {
		noError(o.t, os.RemoveAll(n.Data()))
	}
	o.nodes = slices.DeleteFunc(slices.Clone(o.nodes), func(n *operatedNode) bool { return slices.Contains(nodes, n) })
}

// moveOn makes what an old disk lacks: a kept point, new layers in place of the old, and sometimes a lineage.
func (o *operation) moveOn() {
	if o.rng.IntN(3) == 0 {
		o.logf("with a switchover")
		o.switchOver()
	}
	o.keep(o.work())
	o.work()
	o.collect()
}

// outdate takes snapshots of the disks of some nodes, lets the cluster move on, and sets the disks back. It leaves
// those nodes stopped.
func (o *operation) outdate(nodes ...*operatedNode) {
	o.kill(nodes...)
	for _, n := range nodes {
		o.logf("taking a snapshot of %s", n.name)
		noError(o.t, exec.Command("cp", "-a", n.Data(), n.Data()+".snapshot").Run())
	}
	o.start(nodes...)
	o.settle()
	o.moveOn()
	o.kill(nodes...)
	for _, n := range nodes {
		noError(o.t, os.RemoveAll(n.Data()))
		noError(o.t, os.Rename(n.Data()+".snapshot", n.Data()))
	}
}

func (o *operation) setVoterBack() {
	n := o.anyNode()
	o.outdate(n)
	o.start(n)
}

// setDisksBack sets all nodes back. They may go on, or stop with a remedy. Either way the model loses nothing, because
// the bucket has it all.
func (o *operation) setDisksBack() {
	o.outdate(o.nodes...)
	refuses := func(n *operatedNode) bool {
		return n.exited() && strings.Contains(n.Log(), "the object store is newer than this cluster's state")
	}
	for _, n := range o.nodes {
		err := n.StartAgain(o.t.Context())
		if !refuses(n) {
			noError(o.t, err)
		}
	}
	eventually(o.t, "the outdated cluster stops or collects garbage", func() (bool, string) {
		if slices.ContainsFunc(o.nodes, refuses) {
			o.loseAllNodes()
			return true, ""
		}
		r := o.nodes[0].Run(o.t.Context(), "gc")
		return r.Code == 0, r.Stderr
	})
}

// killOne kills a random node, and waits until doctor names it and the others have a leader.
func (o *operation) killOne() *operatedNode {
	n := o.anyNode()
	o.logf("killing %s", n.name)
	n.Kill9()
	witness := o.anyNode()
	eventually(o.t, "doctor misses "+n.name, func() (bool, string) {
		faults := examined(o.t, witness.Node)
		named := slices.ContainsFunc(faults, func(f fault) bool { return f.Check == "nodes" && f.Node == n.name })
		return named, fmt.Sprintf("%+v", faults)
	})
	eventually(o.t, "another node leads", func() (bool, string) {
		members, err := witness.Members(o.t.Context())
		led := slices.ContainsFunc(members, func(m nodetest.Member) bool { return m.Leader && m.Name != n.name })
		return led, fmt.Sprintf("%+v, error %v", members, err)
	})
	return n
}

// keepNodeAway starts a node again when the primary and the bucket have dropped the WAL that it missed.
func (o *operation) keepNodeAway() {
	o.restartAll("--backup-every", "2s", "--dead-after", "5s") // so that the others soon upload and expire without it
	n := o.killOne()
	for range yearKeptSegments {
		finishSegment(o.t, o.primary)
	}
	o.keep(o.work())
	current := o.checkpoint()
	eventually(o.t, "the archived WAL expires without "+n.name, func() (bool, string) {
		r := o.runningNodes()[0].Run(o.t.Context(), "gc") // fails for the absent node
		stale := o.staleWAL(current)
		return len(stale) == 0, fmt.Sprintf("the bucket has %v; %s", stale, r.Stderr)
	})
	eventually(o.t, "the absent node's slot is dropped", func() (bool, string) {
		slots := o.value(fmt.Sprintf("select count(*) from pg_replication_slots where slot_name = 'everpage_main_%s'", n.name))
		return slots == "0", ""
	})
	o.checkpoint()
	o.start(n)
	o.settle()
	o.restartAll()
}

// restartAll stops and starts one node after another. The extra arguments apply to this start only.
func (o *operation) restartAll(extra ...string) {
	for _, n := range o.nodes {
		noError(o.t, n.Stop())
		n.SetArgs(slices.Concat(n.args, extra)...)
		o.start(n)
		n.SetArgs(n.args...)
	}
	o.settle()
}

func (o *operation) loseNode() {
	n := o.killOne()
	o.destroy(n)
	o.work()
	o.anyNode().Must(o.t, "node", "remove", n.name)
	o.fillCluster()
}

// retireNode replaces a running node by a new one.
func (o *operation) retireNode() {
	old := o.anyNode()
	o.logf("retiring %s", old.name)
	next := o.addNode("--join", old.Address())
	next.Must(o.t, "node", "drain", old.name)
	settled(o.t, next.Node, map[string]int{old.name: 0, next.name: yearShards})
	o.anyNode().Must(o.t, "node", "remove", old.name)
	eventually(o.t, "the removed node exits", func() (bool, string) { return old.exited(), "" })
	o.destroy(old)
}

// changeAddresses restarts all nodes on another loopback address.
func (o *operation) changeAddresses() {
	o.kill(o.nodes...)
	host := fmt.Sprint("127.0.0.", 2+o.rng.IntN(200))
	var addresses []string
	for range o.nodes {
		port, err := pgtest.HoldPort(host)
		noError(o.t, err)
		o.t.Cleanup(port.Release)
		addresses = append(addresses, fmt.Sprintf("%s:%d", host, port.Number))
	}
	for i, n := range o.nodes {
		n.Move(host)
		n.SetArgs(slices.Concat(n.args, []string{"--listen", addresses[i], "--join", strings.Join(addresses, ",")})...)
	}
	o.start(o.nodes...)
}

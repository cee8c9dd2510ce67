package pageapi

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// fakeCluster has the same fingerprint at every position.
type fakeCluster struct {
	id    atomic.Pointer[Identity]
	state uint64
}

func (c *fakeCluster) Identity() Identity { return *c.id.Load() }

func (c *fakeCluster) Fingerprint(context.Context, Position, time.Duration) (Fingerprint, error) {
	return Fingerprint{SystemID: 7, State: c.state, WAL: 1}, nil
}

// become replaces a node's process by one of a cluster, at the same address.
func (n *fakeNode) become(t *testing.T, id Identity, state uint64, m *placement.Map) *fakeCluster {
	t.Helper()
	n.kill()
	c := &fakeCluster{state: state}
	c.id.Store(&id)
	n.cluster = c
	n.main.Store(id.Main)
	n.shardMap.Store(m)
	var l net.Listener
	until(t, "the address is free", func() bool {
		var err error
		l, err = net.Listen("tcp", n.address)
		return err == nil
	})
	n.start(l)
	return c
}

func TestJudgeFingerprints(t *testing.T) {
	type answer = pb.GetFingerprintResponse
	for name, c := range map[string]struct {
		needsWAL bool
		got      *answer
		want     string
	}{
		"the same":                 {got: &answer{Cluster: "a", SystemId: 7, State: 1, Wal: 2}, want: "ok"},
		"recovered":                {got: &answer{Cluster: "b", SystemId: 7, State: 1, Wal: 2}, want: "ok"},
		"recovered, WAL removed":   {got: &answer{Cluster: "b", SystemId: 7, State: 1}, want: "ok"},
		"other commit":             {got: &answer{Cluster: "b", SystemId: 7, State: 9, Wal: 2}, want: "lost"},
		"other commit, same ID":    {got: &answer{Cluster: "a", SystemId: 7, State: 9, Wal: 2}, want: "lost"},
		"other WAL":                {got: &answer{Cluster: "b", SystemId: 7, State: 1, Wal: 9}, want: "lost"},
		"other WAL, since removed": {got: &answer{Cluster: "b", SystemId: 7, State: 1}, needsWAL: true, want: "lost"},
		"other system":             {got: &answer{Cluster: "b", SystemId: 8, Absence: AbsentPending}, want: "lost"},
		"deleted":                  {got: &answer{Cluster: "a", Absence: AbsentDeleted}, want: "lost"},
		"recovered short of it":    {got: &answer{Cluster: "b", SystemId: 7, Absence: AbsentEnded}, want: "lost"},
		"recovered, catching up":   {got: &answer{Cluster: "b", SystemId: 7, Absence: AbsentPending}, want: "wait"},
		"a replica that is behind": {got: &answer{Cluster: "a", SystemId: 7, Absence: AbsentEnded}, want: "wait"},
	} {
		b := binding{want: Fingerprint{Cluster: "a", SystemID: 7, State: 1, WAL: 2, NeedsWAL: c.needsWAL}}
		got, err := "ok", b.judge(c.got)
		if _, lost := errors.AsType[*LostError](err); lost {
			got = "lost"
		} else if err != nil {
			got = "wait"
		}
		if got != c.want {
			t.Errorf("%s: %s (%v), want %s", name, got, err, c.want)
		}
	}
}

// A reader goes through recoveries at one address. It takes maps with lower epochs, and never a page of another history.
func TestBoundReaderThroughRecoveries(t *testing.T) {
	nodes, m := newCluster(t, 3)
	for _, n := range nodes {
		n.become(t, Identity{Cluster: "old", Main: 1, MainEpoch: 1}, 1, m)
	}
	c, at := newTestClient(t, nodes[0].address), Position{Branch: 1, LSN: 500}
	fp, err := c.Fingerprint(t.Context(), at)
	if err != nil {
		t.Fatal(err)
	}
	c.Bind(at, fp)
	read := func() error {
		for block := pg.BlockNumber(0); block < 96; block += 16 {
			if err := c.Reader(at).ReadBlocks(t.Context(), testRel, block, at.LSN, make([]byte, pg.BlockSize)); err != nil {
				return err
			}
		}
		return nil
	}
	alone := placementtest.Single(m.Nodes[0], 64, 16)

	nodes[0].become(t, Identity{Cluster: "stranger", Main: 1, MainEpoch: 1}, 2, alone)
	before := nodes[0].reads.Load()
	if err := read(); err != nil || nodes[0].reads.Load() != before || c.clusterID() != "old" {
		t.Fatalf("another cluster has taken one address: error %v, %d reads there, now in cluster %s", err, nodes[0].reads.Load()-before, c.clusterID())
	}

	nodes[1].kill()
	nodes[2].kill()
	nodes[0].become(t, Identity{Cluster: "same", Main: 1, MainEpoch: 1}, 1, alone)
	if err := read(); err != nil {
		t.Fatal(err)
	}
	until(t, "the recovered cluster is confirmed", func() bool {
		id, _ := c.Confirm(t.Context())
		return id == "same"
	})
	if got, _ := c.Map(t.Context()); got.Epoch != alone.Epoch {
		t.Errorf("the map has epoch %d, want %d", got.Epoch, alone.Epoch)
	}

	nodes[0].become(t, Identity{Cluster: "other", Main: 1, MainEpoch: 1}, 2, alone)
	if err := read(); CodeOf(err) != OutOfWindow || !strings.Contains(err.Error(), "other WAL") {
		t.Errorf("a read of another history: %v", err)
	}
	if _, _, err := c.RelSize(t.Context(), at, testRel); CodeOf(err) != OutOfWindow {
		t.Errorf("a size in another history: %v", err)
	}
}

// Main moves to a lower number when the cluster goes back to an earlier server, even if one node has not heard of that.
func TestMainGoesBack(t *testing.T) {
	nodes, m := newCluster(t, 3)
	var clusters []*fakeCluster
	for _, n := range nodes {
		clusters = append(clusters, n.become(t, Identity{Cluster: "c", Main: 2, MainEpoch: 5}, 1, m))
	}
	c := newTestClient(t, nodes[0].address)
	branch := func(lsn pg.LSN) uint32 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		page := make([]byte, pg.BlockSize)
		if _, err := c.Pages(ctx, Position{LSN: lsn}, testRel, []pg.BlockNumber{0}, page); err != nil {
			return 0
		}
		return binary.LittleEndian.Uint32(page[300:])
	}
	until(t, "lineage 2 is read", func() bool { return branch(500) == 2 })
	for i := range 2 {
		clusters[i].id.Store(&Identity{Cluster: "c", Main: 1, MainEpoch: 6})
		nodes[i].main.Store(1)
	}
	until(t, "lineage 1 is read at an LSN", func() bool { return branch(500) == 1 })
	until(t, "lineage 1 is read at the newest LSN", func() bool { return branch(0) == 1 })
}

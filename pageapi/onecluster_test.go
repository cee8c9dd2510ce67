package pageapi

import (
	"strings"
	"testing"

	"everpage/cluster/placement"
	"everpage/cluster/placement/placementtest"
	"everpage/wal/pg"
)

var (
	ownCluster   = Identity{Cluster: "own", Main: 1, MainEpoch: 1}
	otherCluster = Identity{Cluster: "other", Main: 1, MainEpoch: 1}
	emptyCluster = Identity{Cluster: "empty", SourceUnused: true}
)

// ownNodes returns three nodes of ownCluster, and the map of a cluster that has only the first.
func ownNodes(t *testing.T) ([]*fakeNode, *placement.Map) {
	nodes, m := newCluster(t, 3)
	for _, n := range nodes {
		n.become(t, ownCluster, 1, m)
	}
	return nodes, placementtest.Single(m.Nodes[0], 64, 16)
}

func TestSeedsOfTwoClusters(t *testing.T) {
	nodes, alone := ownNodes(t)
	seeds := []string{nodes[0].address, nodes[1].address}

	nodes[0].become(t, emptyCluster, 2, alone)
	if _, address, err := newTestClient(t, seeds...).Admin(t.Context()); err != nil || address != nodes[1].address {
		t.Errorf("beside an empty cluster: %s, %v", address, err)
	}

	nodes[0].become(t, otherCluster, 2, alone)
	until(t, "two clusters with a history are refused", func() bool { // both must answer in time
		_, err := newTestClient(t, seeds...).Map(t.Context())
		return CodeOf(err) == Invalid && strings.Contains(err.Error(), "different clusters")
	})
	until(t, "a bound client chooses its own", func() bool {
		bound := newTestClient(t, seeds...)
		bound.Bind(Position{Branch: 1, LSN: 500}, Fingerprint{Cluster: "own"})
		_, err := bound.Map(t.Context())
		return err == nil && bound.clusterID() == "own"
	})
}

func TestStrangerTakesAnAddress(t *testing.T) {
	nodes, alone := ownNodes(t)
	c, at := newTestClient(t, nodes[0].address), Position{Branch: 1, LSN: 500}
	if _, err := c.Map(t.Context()); err != nil {
		t.Fatal(err)
	}
	snapshot := &Snapshot{client: c, pos: at, cluster: c.clusterID()}
	page := make([]byte, pg.BlockSize)
	first, err := c.node(nodes[0].address)
	if err != nil {
		t.Fatal(err)
	}

	nodes[0].become(t, otherCluster, 2, alone)
	isRefusal := func(err error) bool {
		if err == nil {
			t.Fatal("the client has accepted the stranger's answer")
		}
		return strings.Contains(err.Error(), errOtherCluster.Error())
	}
	until(t, "the stranger's page is refused", func() bool {
		_, err := c.attempt(t.Context(), first, nil, &query{at: at, rel: testRel, blocks: []pg.BlockNumber{0}, dst: page}, 0)
		return isRefusal(err)
	})
	until(t, "a call to the stranger is refused", func() bool {
		_, err := first.fingerprint(t.Context(), at, 0)
		return isRefusal(err)
	})
	if err := snapshot.ReadBlocks(t.Context(), testRel, 0, at.LSN, page); err != nil {
		t.Fatal(err)
	}

	nodes[0].become(t, emptyCluster, 2, alone)
	nodes[1].kill()
	nodes[2].kill()
	until(t, "an empty cluster is no successor", func() bool {
		_, err := c.fetchMap(t.Context(), first)
		return isRefusal(err)
	})

	nodes[0].become(t, Identity{Cluster: "recovered", Main: 1, MainEpoch: 1}, 1, alone)
	if err := c.Reader(at).ReadBlocks(t.Context(), testRel, 0, at.LSN, page); err != nil {
		t.Errorf("a mount's read after a recovery: %v", err)
	}
	if err := snapshot.ReadBlocks(t.Context(), testRel, 0, at.LSN, page); err == nil {
		t.Error("a snapshot has pages of two clusters")
	}
}

package rpc

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/latest"
	"everpage/cmd/node/internal/peer"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startCluster starts a cluster of one node.
func startCluster(t *testing.T, peers *peer.Peers) *cluster.Cluster {
	c, err := cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0",
		Shards: 1, SegmentBlocks: pg.SegmentBlocks, Peers: peers, Logger: slog.New(slog.DiscardHandler), FastGossip: true,
	})
	must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func TestSilentNodeMayHaveTheLatestCommits(t *testing.T) {
	peers, log := peer.New(&link.Dialer{}), slog.New(slog.DiscardHandler)
	defer peers.Close()
	c := startCluster(t, peers)
	p := testPages(t, chunk.Progress{Start: 100, Consistent: 100, Readable: 200, Resume: 200})
	follower, err := follow.New(follow.Options{Node: "n1", SlotOwner: "c", Data: t.TempDir(), Cluster: c, Store: p.store, Peers: peers, Log: log})
	if err != nil {
		t.Fatal(err)
	}
	n := &Services{cluster: c, store: p.store, peers: peers, follow: follower, pages: p}
	n.opt.Latest = latest.New(follower.Connector(), nil, p.store, c.State, follower.RecordEnd, log)

	// No primary is attached, so only the nodes can tell where the history ends.
	target := pageapi.Target{CatchUp: time.Minute, RequireLatest: true}
	if _, err := n.catchUpMain(t.Context(), target); err != nil {
		t.Fatalf("without other nodes: %v", err)
	}
	silent := &command.PutNode{ID: "n2", Name: "n2", PageAddress: "127.0.0.1:" + pgtest.ClosedPort(), Format: fsm.Format}
	if _, err := c.Propose(t.Context(), silent); err != nil {
		t.Fatal(err)
	}
	_, err = n.catchUpMain(t.Context(), target)
	if err == nil || !strings.Contains(err.Error(), "cannot be reached, or are still starting: n2") {
		t.Errorf("%v, want a refusal that names n2", err)
	}
	target.RequireLatest = false
	if _, err := n.catchUpMain(t.Context(), target); err != nil {
		t.Errorf("if the latest state is not required: %v", err)
	}
}

package retention

import (
	"log/slog"
	"strings"
	"testing"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/peer"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestDetachedHistoryDoesNotExpire(t *testing.T) {
	peers, log := peer.New(&link.Dialer{}), slog.New(slog.DiscardHandler)
	c, err := cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0",
		Shards: 1, SegmentBlocks: pg.SegmentBlocks, Peers: peers, Logger: log, FastGossip: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	r, s, _ := restoredHistory(t)
	r.opt.Cluster, r.opt.Peers = c, peers
	s.RetentionBytes = 1000
	s.Branches[0].Imported = true
	if got := r.Targets(t.Context(), s, r.Silence)[0]; !got.Outlived || got.LSN == 0 {
		t.Fatalf("as the parent of main, lineage 1 has the target %+v", got)
	}

	s.Branches[1] = fsm.Branch{Number: 2, Imported: true}
	got := r.Targets(t.Context(), s, r.Silence)[0]
	if got.Outlived || got.LSN != 0 || !strings.Contains(got.HeldBy, "no longer attached") {
		t.Errorf("as another history, lineage 1 has the target %+v", got)
	}
}

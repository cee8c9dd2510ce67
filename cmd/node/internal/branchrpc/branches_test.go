package branchrpc

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/peer"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestBranchWaitsUntilTheImportIsRecorded(t *testing.T) {
	c, err := cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0",
		Shards: 1, SegmentBlocks: pg.SegmentBlocks, Peers: peer.New(&link.Dialer{}), Logger: slog.New(slog.DiscardHandler), FastGossip: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	propose := func(cmd command.Command) {
		t.Helper()
		if _, err := c.Propose(t.Context(), cmd); err != nil {
			t.Fatal(err)
		}
	}
	propose(&command.Attach{Conninfo: "host=primary", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: c.ID()})
	propose(&command.SetBranch{Timeline: 1, Start: 0x1000, Importer: c.ID(), Main: true})

	s := &Service{Cluster: c, Source: c, AwaitRoot: func(context.Context) {}, Status: func(err error) error { return err }}
	branch := &command.PutNamedBranch{NamedBranch: command.NamedBranch{Name: "dev", Parent: 1, Fork: 0x2000, Timeline: 1}}
	brief, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := s.put(brief, branch); err == nil || brief.Err() == nil {
		t.Errorf("the request did not wait until its deadline: %v", err)
	}
	propose(&command.SetBranch{Number: 1, Timeline: 1, Start: 0x1000, Importer: c.ID(), Imported: true, Main: true})
	if _, err := s.put(t.Context(), branch); err != nil {
		t.Error(err)
	}
}

package objectstore

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/peer"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// startCluster starts a cluster of one node and one shard that has imported branch 1. Nothing connects to conninfo.
func startCluster(t *testing.T, conninfo string) *cluster.Cluster {
	c, err := cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0",
		Shards: 1, SegmentBlocks: pg.SegmentBlocks, Peers: peer.New(&link.Dialer{}), Logger: slog.New(slog.DiscardHandler), FastGossip: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	attach(t, c, conninfo)
	propose(t, c, &command.SetBranch{Timeline: 1, Start: 0x1000, Importer: c.ID(), Imported: true, Main: true})
	return c
}

func attach(t *testing.T, c *cluster.Cluster, conninfo string) {
	t.Helper()
	propose(t, c, &command.Attach{Conninfo: conninfo, SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: c.ID()})
}

func propose(t *testing.T, c *cluster.Cluster, cmd command.Command) {
	t.Helper()
	if _, err := c.Propose(t.Context(), cmd); err != nil {
		t.Fatal(err)
	}
}

func TestRegistryRefusesStaleUploads(t *testing.T) {
	r := NewRegistry(startCluster(t, "host=primary"), nil, nil, time.Hour, slog.New(slog.DiscardHandler))
	collected, empty := time.Unix(1000, 0), r.Current(1, 0)
	if err := errors.Join(r.Set(t.Context(), 1, 0, empty, backup.Next{Ref: "first", LSN: 0x2000}), r.Collecting(t.Context(), collected)); err != nil {
		t.Fatal(err)
	}
	first := r.Current(1, 0)
	formerOwner := first
	formerOwner.Epoch++
	for _, c := range []struct {
		name    string
		old     backup.Current
		written time.Time
		want    error
	}{
		{"another upload came first", empty, collected, backup.ErrConflict},
		{"the shard has moved", formerOwner, collected, backup.ErrConflict},
		{"its objects may have been deleted", first, collected.Add(-time.Second), backup.ErrConflict},
		{"current", first, collected, nil},
	} {
		err := r.Set(t.Context(), 1, 0, c.old, backup.Next{Ref: "second", LSN: 0x3000, Oldest: c.written})
		want := backup.Current{Ref: "first", LSN: 0x2000, Epoch: empty.Epoch}
		if c.want == nil {
			want.Ref, want.LSN = "second", 0x3000
		}
		if got := r.Current(1, 0); !errors.Is(err, c.want) || got != want {
			t.Errorf("%s: got %+v, %v; want %+v, %v", c.name, got, err, want, c.want)
		}
	}
}

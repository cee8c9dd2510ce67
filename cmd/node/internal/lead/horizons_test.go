package lead

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/retention"
	"everpage/deploy/test/pgtest"
	"everpage/redo"
	"everpage/wal/pg"
)

const historyStart, dueHorizon, historyEnd pg.LSN = 0x1000, 1 << 30, 2 << 30

// storedHistory returns a store in which lineage 1 is durable up to historyEnd.
func storedHistory(t *testing.T) *chunk.Store {
	t.Helper()
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	w, err := store.Writer(1)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	progress := chunk.Progress{Start: historyStart, Consistent: historyStart, Readable: historyEnd, Resume: historyEnd}
	if err := errors.Join(w.Commit(progress), store.Flush()); err != nil {
		t.Fatal(err)
	}
	return store
}

// newHorizonLeader returns the only node of a cluster whose retention lets lineage 1 begin at dueHorizon.
func newHorizonLeader(t *testing.T) *leader {
	t.Helper()
	peers, log := peer.New(&link.Dialer{}), slog.New(slog.DiscardHandler)
	c, err := cluster.Start(t.Context(), cluster.Config{
		Dir: t.TempDir(), Name: "n1", Cluster: "c", Page: "127.0.0.1:" + pgtest.ClosedPort(), Raft: "127.0.0.1:0", Gossip: "127.0.0.1:0",
		Shards: 1, SegmentBlocks: pg.SegmentBlocks, Peers: peers, Logger: log, FastGossip: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	for _, cmd := range []command.Command{
		&command.Attach{Conninfo: "unused", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: c.ID()},
		&command.SetBranch{Timeline: 1, Start: historyStart, Importer: c.ID(), Imported: true, Main: true},
		&command.SetRetention{Bytes: uint64(historyEnd - dueHorizon)},
	} {
		if _, err := c.Propose(t.Context(), cmd); err != nil {
			t.Fatal(err)
		}
	}
	r := retention.New(retention.Options{Cluster: c, Store: storedHistory(t), Peers: peers, Log: log})
	return &leader{opt: Options{Retention: r, HorizonGrace: time.Hour}, cluster: c, log: log, planned: map[uint32]plannedHorizon{}}
}

// wantHorizon runs enough rounds to plan a horizon, notice it and apply it, and checks how far they got.
func wantHorizon(t *testing.T, l *leader, planned, applied pg.LSN) {
	t.Helper()
	for range 3 {
		if err := l.moveHorizons(t.Context(), l.cluster.State()); err != nil {
			t.Fatal(err)
		}
	}
	if h := l.cluster.State().Horizon(1); h.Planned != planned || h.Applied != applied {
		t.Fatalf("the horizon is planned at %s and applied at %s, want %s and %s", h.Planned, h.Applied, planned, applied)
	}
}

func TestHorizonIsAppliedAfterItsGracePeriod(t *testing.T) {
	l := newHorizonLeader(t)
	wantHorizon(t, l, dueHorizon, 0)

	longAgo := time.Now().Add(-l.opt.HorizonGrace)
	l.planned[1] = plannedHorizon{historyStart, longAgo} // the time of an earlier plan does not count
	wantHorizon(t, l, dueHorizon, 0)

	l.planned[1] = plannedHorizon{dueHorizon, longAgo}
	wantHorizon(t, l, dueHorizon, dueHorizon)
}

func TestHorizonStandsStillAfterARecovery(t *testing.T) {
	l := newHorizonLeader(t)
	l.opt.Recovered = true
	l.since = time.Now().Add(time.Hour) // so that the grace period outlasts a slow test
	wantHorizon(t, l, 0, 0)

	l.since = time.Now().Add(-recoveryGrace)
	wantHorizon(t, l, dueHorizon, 0)
}

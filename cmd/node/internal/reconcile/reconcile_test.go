package reconcile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/deploy/test/storetest"
)

// testCluster applies commands to a real state, without Raft. A copy of it is a snapshot of its disk.
type testCluster struct {
	state  *fsm.State
	leader *fsm.State // that a barrier brings; nil if state is current
}

func newCluster(t *testing.T, id string) *testCluster {
	c := &testCluster{state: &fsm.State{}}
	_, err := c.Propose(t.Context(), &command.MakeCluster{ID: id, Name: "main", Format: fsm.Format, Shards: 1, SegmentBlocks: 16})
	must(t, err)
	return c
}

func (c *testCluster) State() *fsm.State { return c.state }

func (c *testCluster) ReadBarrier(context.Context) error {
	if c.leader != nil {
		c.state = c.leader
	}
	return nil
}

func (c *testCluster) Propose(_ context.Context, cmd command.Command) (fsm.Outcome, error) {
	next, _, err := c.state.Apply(c.state.Index+1, cmd)
	c.state = next
	return fsm.Outcome{}, err
}

// work advances the Raft index.
func (c *testCluster) work(t *testing.T, commands int) {
	for range commands {
		_, err := c.Propose(t.Context(), &command.Sync{})
		must(t, err)
	}
}

// start returns the Reconciler of a node that starts on a store.
func (c *testCluster) start(s store.Store) *Reconciler {
	return New(Options{
		Cluster: c, Objects: s, Owner: &backup.Owner{Store: s, ID: c.state.ID, Former: func() []string { return nil }},
		Refute:  func(context.Context) error { return nil },
		Changed: func() <-chan struct{} { return nil }, Log: slog.New(slog.DiscardHandler),
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func putRoot(t *testing.T, s store.Store, root backup.Root) {
	t.Helper()
	count := 0
	must(t, s.List(t.Context(), "root/", func(store.Info) error {
		count++
		return nil
	}))
	body, err := json.Marshal(root)
	must(t, err)
	body = fmt.Appendf(body, "\n%08x\n", crc32.Checksum(body, crc32.MakeTable(crc32.Castagnoli)))
	must(t, s.Put(t.Context(), fmt.Sprintf("root/%016x-%016x", 1, count), store.Bytes(body)))
}

func writeRoot(t *testing.T, r *Reconciler) *backup.Root {
	t.Helper()
	stamps, err := r.Stamp(t.Context())
	must(t, err)
	must(t, r.opt.Owner.Check(t.Context()))
	root := backup.Root{Stamps: stamps}
	putRoot(t, r.opt.Objects, root)
	return &root
}

func copyOf(t *testing.T, s store.Store) store.Store {
	copied := storetest.NewMemory()
	must(t, s.List(t.Context(), "", func(i store.Info) error {
		body, err := store.ReadAll(t.Context(), s, i.Name, 0, -1)
		must(t, err)
		return copied.Put(t.Context(), i.Name, store.Bytes(body))
	}))
	return copied
}

func wantState(t *testing.T, what string, r *Reconciler, want State) {
	t.Helper()
	err := r.Reconcile(t.Context())
	if r.State() != want || (err == nil) != (want == Reconciled) {
		t.Errorf("%s: %s (%v), want %s", what, r.State(), err, want)
	}
}

func TestSetBack(t *testing.T) {
	s := storetest.NewMemory()
	c := newCluster(t, "a")
	r := c.start(s)
	writeRoot(t, r)
	snapshot := *c
	olderStore := copyOf(t, s)
	c.work(t, 1)
	writeRoot(t, r)

	wantState(t, "a restart", c.start(s), Reconciled)
	wantState(t, "the store set back", c.start(olderStore), Reconciled)
	wantState(t, "both set back", snapshot.start(olderStore), Reconciled)
	wantState(t, "the disk set back", snapshot.start(s), Outdated)
	follower := testCluster{state: snapshot.state, leader: c.state}
	wantState(t, "a follower that lags", follower.start(s), Reconciled)
}

func TestOutdatedClusterCannotOvertake(t *testing.T) {
	s := storetest.NewMemory()
	c := newCluster(t, "a")
	writeRoot(t, c.start(s))
	snapshot := *c
	writeRoot(t, c.start(s))

	snapshot.work(t, 100)
	elsewhere := storetest.NewMemory()
	for range 5 {
		writeRoot(t, snapshot.start(elsewhere))
	}
	if err := snapshot.start(s).Run(t.Context()); !errors.Is(err, ErrOutdated) {
		t.Errorf("back at the first store: %v", err)
	}
}

func TestFailedWritesKeepTheNewestRootKnown(t *testing.T) {
	s := storetest.NewMemory()
	c := newCluster(t, "a")
	writeRoot(t, c.start(s))
	for range 300 {
		_, err := c.start(s).Stamp(t.Context())
		must(t, err)
	}
	if len(c.state.Roots) >= 300 {
		t.Errorf("the state remembers %d writers", len(c.state.Roots))
	}
}

func TestRootsOfEarlierReleases(t *testing.T) {
	s := storetest.NewMemory()
	root := backup.Root{Branches: []backup.BranchRoot{{Branch: 1, Manifests: []backup.ManifestRoot{{Ref: "m", LSN: 200}}}}}
	putRoot(t, s, root)
	c := newCluster(t, "a")
	wantState(t, "an unknown lineage", c.start(s), Outdated)
	c.state.NextBranch = 2
	wantState(t, "a deleted lineage", c.start(s), Reconciled)
	c.state.Branches = []fsm.Branch{{Number: 1}}
	c.state.Manifests = []fsm.Manifest{{Branch: 1, LSN: 100}}
	wantState(t, "an older manifest", c.start(s), Outdated)
	c.state.Manifests[0].LSN = 200
	wantState(t, "the same manifest", c.start(s), Reconciled)

	recovered := newCluster(t, "b")
	must(t, Adopt(t.Context(), recovered, &root))
	wantState(t, "after a recovery", recovered.start(s), Reconciled)
}

func TestClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const firstClaim, secondClaim = "owner/0000000000000001", "owner/0000000000000002"
		s := storetest.NewMemory()
		first := newCluster(t, "a")
		root := writeRoot(t, first.start(s))
		beforeRecovery := copyOf(t, s)
		second := newCluster(t, "b")
		wantState(t, "an unrelated cluster", second.start(s), Fenced)
		unclaimed := copyOf(t, s)
		must(t, unclaimed.Delete(t.Context(), firstClaim))
		wantState(t, "an unrelated cluster, without a claim", second.start(unclaimed), Fenced)

		must(t, second.start(s).opt.Owner.Take(t.Context()))
		must(t, Adopt(t.Context(), second, root))
		wantState(t, "the predecessor during a recovery", first.start(s), Fenced)
		writeRoot(t, second.start(s))

		damaged := copyOf(t, s)
		must(t, damaged.Delete(t.Context(), secondClaim))
		must(t, damaged.Put(t.Context(), secondClaim, store.Bytes([]byte("damaged"))))

		for _, c := range []struct {
			name    string
			cluster *testCluster
			store   store.Store
			rival   *testCluster // writes heartbeats
			want    State
		}{
			{"the predecessor", first, s, nil, Fenced},
			{"the predecessor and a damaged claim", first, damaged, nil, Fenced},
			{"a damaged claim", second, damaged, nil, Reconciled},
			{"set back to a dead predecessor", second, beforeRecovery, nil, Reconciled},
			{"set back to a live predecessor", second, beforeRecovery, first, Reconciling},
		} {
			objects := copyOf(t, c.store)
			r := c.cluster.start(objects)
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() { done <- r.Run(ctx) }()
			for range 20 {
				if c.rival != nil {
					must(t, (&backup.Heartbeat{Owner: c.rival.start(objects).opt.Owner}).Beat(ctx))
				}
				time.Sleep(backup.HeartbeatInterval)
			}
			wantState(t, c.name, r, c.want)
			cancel()
			if err := <-done; !errors.Is(err, context.Canceled) {
				t.Errorf("%s: %v", c.name, err)
			}
		}
	})
}

// A node that leads only a named source archives WAL, but writes no heartbeat that would tell it of a successor.
func TestWriterNoticesASuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storetest.NewMemory()
		r := newCluster(t, "a").start(s)
		writeRoot(t, r)
		for range 2 {
			time.Sleep(backup.HeartbeatWatch)
			must(t, r.Admit(t.Context()))
		}

		must(t, newCluster(t, "b").start(s).opt.Owner.Take(t.Context()))
		time.Sleep(backup.HeartbeatWatch)
		if err := r.Admit(t.Context()); !errors.Is(err, backup.ErrTaken) || r.State() != Fenced {
			t.Errorf("after the store was taken: %s (%v)", r.State(), err)
		}
	})
}

func TestNoRebuildWhileAMountDependsOnTheStore(t *testing.T) {
	root := &backup.Root{Leases: []backup.Lease{{Holder: "a clone"}}}
	if got := remedy(root); !strings.Contains(got, "--rebuild") {
		t.Errorf("without a mount: %s", got)
	}
	root.Leases = append(root.Leases, backup.Lease{Holder: "/srv/pg on db1", Mount: backup.Mount{ID: "m", Role: "primary"}})
	if got := remedy(root); strings.Contains(got, "--rebuild") || !strings.Contains(got, "--recover") || !strings.Contains(got, "/srv/pg") {
		t.Errorf("with a mount: %s", got)
	}
}

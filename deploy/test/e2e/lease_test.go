package e2e

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// TestLeaseOfOneMoment_Slow: the horizon passes a clone's lease. Its LSN reads as before after collection, a crash, and a move of all shards to a new node.
func TestLeaseOfOneMoment_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	args := []string{"--store", "file://" + t.TempDir(), "--archive-every", "300ms", "--gc-grace", "1s"}
	s, n := newPrimary(t), newNode(t, append([]string{"--shards", "4"}, args...)...)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table t as select i, repeat('t', 200) v from generate_series(1, 5000) i", "create table gone as table t", "create table cut as table t")
	at := pageapi.Position{LSN: caughtUp(t, n, s)}
	l, err := newClient(t, n).Lease(ctx, pageapi.Lease{Pos: at, Holder: "clone x", Moment: true}, time.Hour)
	noError(t, err)
	look := func(n *nodetest.Node) map[string]any {
		t.Helper()
		c := newClient(t, n)
		sum, _, err := n.Digest(ctx, at.LSN)
		noError(t, err)
		xact, err := c.SLRUSegment(ctx, at, pg.Xact, 0)
		noError(t, err)
		snapshot, err := c.Snapshot(ctx, at)
		noError(t, err)
		state, err := snapshot.Cluster(ctx, at.LSN)
		noError(t, err)
		fp, err := c.Fingerprint(ctx, snapshot.Position())
		noError(t, err)
		return map[string]any{"the fingerprint": fp.State, "the digest": sum, "pg_xact": xact, "pg_control": state.Control, "pg_filenode.map": state.RelMaps, "the list of databases": state.Databases}
	}
	want := look(n)
	same := func(when string, n *nodetest.Node) {
		t.Helper()
		for what, got := range look(n) {
			if !reflect.DeepEqual(got, want[what]) {
				t.Fatalf("after %s, %s differs", when, what)
			}
		}
		c := newClient(t, n)
		if _, err := c.State(ctx, pageapi.Position{LSN: at.LSN + 1}); pageapi.CodeOf(err) != pageapi.OutOfWindow {
			t.Fatalf("after %s, a read beside the lease: %v", when, err)
		}
		eventually(t, "the lease is renewed", func() (bool, string) {
			renewed, err := c.Lease(ctx, l, time.Hour)
			return err == nil && renewed.Moment, fmt.Sprint(renewed, err)
		})
	}
	// A busy machine may cause an election, or make an upload outlast the grace.
	run := func(n *nodetest.Node, args ...string) {
		t.Helper()
		eventually(t, fmt.Sprint(args, " succeeds"), succeeds(t, n, args...))
	}

	s.MustSQL(t, "postgres", "update t set i = -i", "drop table gone", "delete from cut where i > 10", "vacuum t, cut", "vacuum full pg_class")
	changed := caughtUp(t, n, s)
	s.MustSQL(t, "postgres", "update t set i = -i")
	caughtUp(t, n, s)
	run(n, "retention", "set", "64kB")
	eventually(t, "the horizon has passed the lease", func() (bool, string) {
		run(n, "backup", "now")
		run(n, "gc")
		w := windowOf(t, n)
		return w.Oldest > changed, fmt.Sprintf("%+v", w)
	})
	held(t, n)
	run(n, "gc")
	wantText(t, n.Must(t, "status"), "keeps one version of each page", "clone x")
	n.Kill9()
	noError(t, n.StartAgain(ctx))
	caughtUp(t, n, s)
	same("collection and a crash", n)

	run(n, "backup", "now")
	n.Kill9()
	n = newNode(t, append([]string{"--recover"}, args...)...)
	caughtUp(t, n, s)
	restored(t, n)
	same("a recovery from the object store", n)

	second := joinNode(t, "node2", n, args...)
	settled(t, n, map[string]int{"node2": 4})
	run(n, "node", "drain", "node1")
	settled(t, second, map[string]int{"node1": 0, "node2": 4})
	run(second, "gc")
	same("the shards have moved", second)

	run(second, "retention", "end-lease", fmt.Sprint(l.ID))
	eventually(t, "reads at the ended lease are refused", func() (bool, string) {
		_, _, err := second.Digest(ctx, at.LSN)
		return pageapi.CodeOf(err) == pageapi.OutOfWindow, fmt.Sprint(err)
	})
	second.Must(t, "check")
}

// TestCloneBelowTheHorizon_Slow: a server reads its moment's rows for the first time after the horizon has passed, and collection has run.
func TestCloneBelowTheHorizon_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	s := shopPrimary(t, n)
	h := newCloneHome(t, n)
	c := h.create(t, "old", "--name", "before_accident")
	s.MustSQL(t, "shop", "drop table orders", "vacuum full pg_class")
	dropped := caughtUp(t, n, s)
	s.MustSQL(t, "shop", "create table more as select generate_series(1, 20000)")
	caughtUp(t, n, s)
	n.Must(t, "retention", "set", "64kB")
	eventually(t, "the horizon has passed the clone", func() (bool, string) {
		n.Must(t, "gc")
		w := windowOf(t, n)
		return w.Oldest > dropped, fmt.Sprintf("%+v", w)
	})
	n.Must(t, "gc")
	noError(t, h.Restart(t.Context(), "old"))
	want(t, c.URI, "select count(*) || ' ' || sum(id) from orders", "1000 500500")
}

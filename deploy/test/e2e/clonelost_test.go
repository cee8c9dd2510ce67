package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// awaitCloneState waits until clone list shows a clone in a state, with a text in its problem, or without a problem.
func awaitCloneState(t *testing.T, h cloneHome, name, state, problem string) {
	t.Helper()
	eventually(t, fmt.Sprintf("clone %s is %s (%s)", name, state, problem), func() (bool, string) {
		for _, c := range h.list(t) {
			if got := strings.TrimPrefix(c.Problem, c.IsolationWarning()); c.Name == name {
				return c.State == state && strings.Contains(got, problem) && (problem != "" || got == ""), c.State + ": " + got
			}
		}
		return false, "it is not listed"
	})
}

// TestClonesOutliveNodesAndRecoveries_Slow: each step reads a table that the clone has never read, so the pages come from a node.
func TestClonesOutliveNodesAndRecoveries_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	objects, saved := filepath.Join(t.TempDir(), "objects"), filepath.Join(t.TempDir(), "saved")
	noError(t, os.Mkdir(objects, 0o700))
	args := []string{"--store", "file://" + objects, "--archive-every", "300ms", "--backup-every", "1h"}
	settings := map[string]string{"autovacuum": "off", "wal_keep_size": "256MB"}
	s, first := newPrimary(t, settings), newNode(t, append([]string{"--shards", "2"}, args...)...)
	for i := range 6 {
		s.MustSQL(t, "postgres", fmt.Sprintf("create table t%d as select generate_series(1, 1000) i", i))
	}
	attach(t, first, s)
	h := newCloneHome(t, first)
	kept := h.create(t, "kept")
	sum := func(table int) string { return fmt.Sprintf("select sum(i) from t%d", table) }
	const whole, doubled = "500500", "1001000"

	// The node that made the clone is replaced.
	n := joinNode(t, "node2", first, args...)
	settled(t, first, map[string]int{"node2": 2})
	first.Must(t, "node", "drain", "node1")
	settled(t, n, map[string]int{"node1": 0, "node2": 2})
	eventually(t, "the clone knows the new node, and the old one is removed", func() (bool, string) {
		source, err := os.ReadFile(filepath.Join(h.Dir, "kept", "source.json"))
		if err != nil || !strings.Contains(string(source), n.Address()) {
			return false, string(source)
		}
		r := n.Run(ctx, "node", "remove", "node1")
		return r.Code == 0, r.Stderr
	})
	first.Kill9()
	want(t, kept.URI, sum(0), whole)
	noError(t, errors.Join(h.KillSupervisor(), h.Supervise(), h.Restart(ctx, "kept")))
	want(t, kept.URI, sum(1), whole)
	awaitCloneState(t, h, "kept", clone.Running, "")

	// The primary and the object store are saved. A lease like a standby's is younger than the last backup.
	caughtUp(t, n, s)
	eventually(t, "a backup is made", succeeds(t, n, "backup", "now"))
	_, err := newClient(t, n).Lease(ctx, pageapi.Lease{Pos: pageapi.Position{LSN: caughtUp(t, n, s)}, Holder: "a standby"}, time.Hour)
	noError(t, err)
	twin := filepath.Join(t.TempDir(), "twin")
	noError(t, errors.Join(s.Stop(ctx, pgtest.Fast), s.CopyCold(twin), n.Stop()))
	noError(t, errors.Join(os.CopyFS(saved, os.DirFS(objects)), s.StartAgain(ctx), n.StartAgain(ctx)))
	s.MustSQL(t, "postgres", "update t2 set i = 2 * i", "update t3 set i = 2 * i")
	caughtUp(t, n, s)
	var ahead clone.State
	noError(t, n.JSON(ctx, &ahead, "clone", "create", "ahead", "--clones", h.Dir))
	recoverSaved := func() {
		t.Helper()
		n.Kill9()
		noError(t, errors.Join(os.RemoveAll(n.Data()), os.RemoveAll(objects), os.CopyFS(objects, os.DirFS(saved))))
		n.SetArgs(append([]string{"--recover", "--node", "node2"}, args...)...)
		noError(t, n.StartAgain(ctx))
	}
	want(t, ahead.URI, "select count(*) from pg_class, t4 where relname = 't2' and i = 1", "1") // fetches the catalogs

	// The recovery lacks the second clone's WAL, and the primary is away.
	noError(t, s.Stop(ctx, pgtest.Fast))
	recoverSaved()
	if text := n.Must(t, "status"); !strings.Contains(text, "a standby") || strings.Count(text, "keeps one version of each page") != 1 {
		t.Errorf("the recovered cluster should have the leases of the first clone and of the standby:\n%s", text)
	}
	c := newClient(t, n)
	next, err := c.Lease(ctx, pageapi.Lease{Pos: pageapi.Position{Branch: kept.Branch, LSN: kept.LSN}}, time.Hour)
	if err != nil || next.ID <= ahead.Lease.ID {
		t.Fatalf("a new lease has number %d, error %v; the lost clone has %d", next.ID, err, ahead.Lease.ID)
	}
	_, err = c.Lease(ctx, next, 0)
	noError(t, err)
	want(t, kept.URI, sum(2), whole)
	awaitCloneState(t, h, "ahead", clone.Lost, "recovered without the WAL")
	queryFails(t, ahead.URI, sum(2), "Input/output error")

	// The primary brings that WAL.
	noError(t, s.StartAgain(ctx))
	awaitCloneState(t, h, "ahead", clone.Running, "")
	waitLeases(t, n, 3)
	want(t, ahead.URI, sum(2), doubled)

	// A copy of the primary writes other WAL at the same LSNs, on the same timeline and branch.
	noError(t, s.Stop(ctx, pgtest.Fast))
	recoverSaved()
	other, err := pgtest.Open(ctx, twin, pgtest.Config{Port: s.Port(), Settings: primarySettings(settings)})
	noError(t, err)
	t.Cleanup(func() { noError(t, other.Close()) })
	other.MustSQL(t, "postgres", "update t2 set i = 3 * i", "update t3 set i = 3 * i", "update t5 set i = 3 * i")
	if end := caughtUp(t, n, other); end < ahead.LSN {
		t.Fatalf("the other WAL ends at %s, before the clone's %s", end, ahead.LSN)
	}
	queryFails(t, ahead.URI, sum(3), "Input/output error")
	awaitCloneState(t, h, "ahead", clone.Lost, "other WAL")
	want(t, kept.URI, sum(3), whole)

	// A recovery at another address.
	n.Kill9()
	awaitCloneState(t, h, "kept", clone.Running, "cannot be read now")
	moved := newNode(t, append([]string{"--recover", "--node", "node3"}, args...)...)
	moved.Must(t, "clone", "start", "kept", "--clones", h.Dir)
	want(t, kept.URI, sum(5), whole)
	awaitCloneState(t, h, "kept", clone.Running, "")
}

package e2e

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

func reportMount(t *testing.T, n *nodetest.Node, m pageapi.Mount) {
	t.Helper()
	noError(t, newClient(t, n).ReportMount(t.Context(), m))
}

func awaitMountStored(t *testing.T, n *nodetest.Node, m pageapi.Mount) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	noError(t, newClient(t, n).AwaitMountStored(ctx, m))
}

// sameMountedPages waits until all pages at an LSN can be read, and compares them with a digest unless that is 0.
func sameMountedPages(t *testing.T, n *nodetest.Node, at pg.LSN, want uint64) (got uint64) {
	t.Helper()
	eventually(t, "the mount's pages are readable", func() (bool, string) {
		var err error
		got, _, err = n.Digest(t.Context(), at)
		return err == nil, fmt.Sprint(err)
	})
	if want != 0 && got != want {
		t.Fatalf("the pages at %s have changed", at)
	}
	return got
}

// collectUntil rewrites the table t and collects garbage until the retention's status has a text.
func collectUntil(t *testing.T, n *nodetest.Node, s *pgtest.Server, text string) {
	t.Helper()
	eventually(t, "the retention shows "+text, func() (bool, string) {
		s.MustSQL(t, "postgres", "update t set i = -i")
		caughtUp(t, n, s)
		n.Run(t.Context(), "backup", "now") // fails without an object store
		collected := n.Run(t.Context(), "gc")
		shown := n.Must(t, "retention", "show")
		return collected.Code == 0 && strings.Contains(shown, text), shown + collected.Stderr
	})
}

func awaitDoctorText(t *testing.T, n *nodetest.Node, text string) {
	t.Helper()
	eventually(t, "doctor says "+text, func() (bool, string) {
		out := n.Run(t.Context(), "doctor").Stdout
		return strings.Contains(strings.Join(strings.Fields(out), " "), text), out
	})
}

// The last WAL of a dead primary is archived for a mount. Its pages outlast the loss of the node before and after the
// successor's fork, and the expiry of their lineage.
func TestMountLeaseOfALostPrimary_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	args := []string{"--store", "file://" + t.TempDir(), "--archive-every", "1h", "--shards", "2"}
	http := fmt.Sprintf("127.0.0.1:%d", freePort(t))
	s := newPrimary(t)
	n := newNode(t, append(args, "--http", http)...)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	s.MustSQL(t, "postgres", "create table t as select i, repeat('t', 200) v from generate_series(1, 2000) i")
	at := caughtUp(t, n, s)
	noError(t, s.Kill9(ctx))
	m := pageapi.Mount{ID: "m", Holder: "/srv/pg on db1", Role: pageapi.MountPrimary, Pos: pageapi.Position{Branch: 1, LSN: at}, RemoteBytes: 750, TotalBytes: 1000}
	reportMount(t, n, m)
	awaitMountStored(t, n, m)
	digest := sameMountedPages(t, n, at, 0)
	ask(t, http, "/metrics", 200, `everpage_mount_remote_bytes{holder="/srv/pg on db1"`)
	awaitDoctorText(t, n, "db1 depends on the nodes")
	awaitDoctorText(t, n, "restores.md")
	refused(t, n, 1, []string{m.Holder, "--abandon-mounts"}, "source", "rm", "default", "--yes", "--force")

	drill := newNode(t, append(args, "--recover", "--read-only")...)
	if err := newClient(t, drill).ReportMount(ctx, m); pageapi.CodeOf(err) != pageapi.Invalid || !strings.Contains(err.Error(), "--mount") {
		t.Errorf("a report to a read-only node: %v", err)
	}
	drill.Kill9()

	loseNode := func() {
		t.Helper()
		n.Kill9()
		n = newNode(t, append(args, "--recover")...)
		restored(t, n)
		sameMountedPages(t, n, at, digest)
		awaitMountStored(t, n, m)
	}
	loseNode()
	dir := filepath.Join(t.TempDir(), "successor")
	n.Must(t, "restore", dir, "--in-place", "--lsn", at.String(), "--quiet")
	s = inPlace(t, s, dir)
	onBranch(t, n, 2, 2)
	loseNode()
	onBranch(t, n, 2, 2)
	n.Must(t, "retention", "set", "64kB")
	collectUntil(t, n, s, "expired")
	collectUntil(t, n, s, m.Holder)
	sameMountedPages(t, n, at, digest)
	loseNode()

	var status struct {
		Leases []struct {
			ID    uint64
			Mount struct{ Role string }
		}
	}
	if err := n.JSON(ctx, &status, "status"); err != nil || len(status.Leases) != 1 || status.Leases[0].Mount.Role != "primary" {
		t.Fatalf("the status is %+v: %v", status, err)
	}
	lease := fmt.Sprint(status.Leases[0].ID)
	refused(t, n, 1, []string{m.Holder, "--force"}, "retention", "end-lease", lease)
	n.Must(t, "retention", "end-lease", lease, "--force")
	if err := newClient(t, n).ReportMount(ctx, m); pageapi.CodeOf(err) != pageapi.OutOfWindow {
		t.Errorf("a report after the pin has ended: %v", err)
	}
}

// A replica's lease holds the history across a failover until it moves. The new primary is not synchronous. The mount
// then goes to a branch, which it protects.
func TestMountLeaseFollowsAFailover_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	p := newPair(t, 0, nil)
	p.primary.MustSQL(t, "postgres", "create table t as select i, repeat('t', 200) v from generate_series(1, 2000) i",
		"alter system set synchronous_standby_names = '*'", "select pg_reload_conf()")
	n := newNode(t)
	n.Must(t, "attach", p.conninfo(), "--wait")
	c := newClient(t, n)
	m := pageapi.Mount{ID: "m", Holder: "/srv/pg on db2", Role: pageapi.MountStandby, History: true}
	m.Pos = pageapi.Position{Branch: 1, LSN: caughtUp(t, n, p.primary)}
	// After the base backup, that position can be behind a segment's header, with no record yet. The fork must follow it.
	p.primary.MustSQL(t, "postgres", "insert into t values (0)")
	reportMount(t, n, m)
	if err := c.AwaitMountStored(ctx, m); !errors.Is(err, pageapi.ErrNoObjectStore) {
		t.Errorf("without an object store: %v", err)
	}
	noError(t, p.standby.WaitReplayed(ctx, flushed(t, p.primary).String()))
	noError(t, p.primary.Kill9(ctx))
	p.promote()
	onBranch(t, n, 2, 2)
	awaitDoctorText(t, n, "commits waited for the nodes on the previous primary")
	n.Must(t, "retention", "set", "64kB")
	collectUntil(t, n, p.primary, m.Holder)
	collectUntil(t, n, p.primary, m.Holder)

	m.Next = pageapi.Position{Branch: 2, LSN: caughtUp(t, n, p.primary)}
	reportMount(t, n, m)
	changed := 0
	err := c.ChangedBlocks(ctx, m.Next, m.Pos.LSN, nil, func(_ pg.RelFileLocator, blocks []pg.BlockNumber) error {
		changed += len(blocks)
		return nil
	})
	if err != nil || changed == 0 {
		t.Fatalf("%d blocks have changed: %v", changed, err)
	}
	m.Pos = m.Next
	m.Next = pageapi.Position{}
	reportMount(t, n, m)
	digest := sameMountedPages(t, n, m.Pos.LSN, 0)
	collectUntil(t, n, p.primary, "expired")
	sameMountedPages(t, n, m.Pos.LSN, digest)
	for _, listed := range []bool{true, false} {
		if out := n.Must(t, "status"); strings.Contains(out, "db2 depends on the nodes") != listed {
			t.Errorf("listed is not %t:\n%s", listed, out)
		}
		noError(t, c.ReleaseMount(ctx, m))
	}

	n.Must(t, "branch", "create", "dev")
	branch := newClient(t, n)
	branch.UseSource("dev")
	for _, action := range []string{"reset", "rm"} {
		tip, err := branch.Resolve(ctx, pageapi.Target{})
		noError(t, err)
		m.Pos = pageapi.Position{Branch: tip.Branch, LSN: tip.LSN}
		noError(t, branch.ReportMount(ctx, m))
		refused(t, n, 1, []string{m.Holder}, "branch", action, "dev")
		n.Must(t, "branch", action, "dev", "--abandon-mounts")
	}
}

// Only a node that is down has the last commit of a primary that does not respond.
func TestRequireLatest_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	s := newPrimary(t)
	nodes := newCluster(t, 3, "--store", "file://"+t.TempDir(), "--archive-every", "1h")
	attach(t, nodes[0], s)
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	eventually(t, "the first backup is complete", succeeds(t, nodes[0], "backup", "now"))
	for _, n := range nodes {
		caughtUp(t, n, s)
	}
	nodes[0].Kill9()
	nodes[1].Kill9()
	s.MustSQL(t, "postgres", "create table last (i int)")
	last := caughtUp(t, nodes[2], s)
	nodes[2].Kill9()
	noError(t, syscall.Kill(s.Pid(), syscall.SIGSTOP))
	defer syscall.Kill(s.Pid(), syscall.SIGCONT)
	resolve := func() error {
		began := time.Now()
		found, err := newClient(t, nodes[0]).Resolve(ctx, pageapi.Target{CatchUp: 10 * time.Second, AwaitReplay: true, RequireLatest: true})
		t.Logf("resolved in %s: %v", time.Since(began), err)
		if err == nil && found.LSN < last {
			t.Fatalf("the latest state is at %s, before the commit at %s", found.LSN, last)
		}
		return err
	}
	noError(t, errors.Join(nodes[0].StartAgain(ctx), nodes[1].StartAgain(ctx)))
	var refusal string
	eventually(t, "the refusal names the node", func() (bool, string) {
		err := resolve()
		refusal = fmt.Sprint(err)
		return strings.Contains(refusal, ": node3;"), refusal
	})
	_, suggested, _ := strings.Cut(refusal, "--lsn ")
	nodes[0].Must(t, "lsn", "--lsn", strings.Fields(suggested)[0])
	noError(t, nodes[2].StartAgain(ctx))
	for range 2 { // while the node starts, and afterwards
		eventually(t, "the latest state is known", func() (bool, string) {
			err := resolve()
			return err == nil, fmt.Sprint(err)
		})
	}
	m := pageapi.Mount{ID: "m", Role: pageapi.MountPrimary, Pos: pageapi.Position{Branch: 1, LSN: last}}
	reportMount(t, nodes[0], m)
	awaitMountStored(t, nodes[0], m)
}

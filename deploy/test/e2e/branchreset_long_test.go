//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Resets, restores and revocations keep their effect through garbage collection, restarts and the loss of all nodes.
func TestBranchesAreResetAndRestored(t *testing.T) {
	t.Parallel()
	objects := t.TempDir()
	store := []string{"--store", "file://" + objects, "--archive-every", "300ms", "--backup-every", "2s", "--gc-grace", "1s"}
	nodes := newCluster(t, 3, store...)
	n := nodes[0]
	s := shopPrimary(t, n)
	settled(t, n, map[string]int{"node2": 8, "node3": 8})
	d := newEndpoint(t, n)
	const summary = "select count(*) || ' ' || min(what) from orders"
	mask := func(value string) string { return scriptFile(t, "update orders set what = '"+value+"'") }
	certificates := map[string]string{}
	issue := func(name string) {
		certificates[name] = filepath.Join(t.TempDir(), "cert.pem")
		n.Must(t, "cert", "issue", name, "--role", "developer", "--source", "team/staging", "--out", certificates[name])
	}
	as := func(who string, args ...string) []string { return append(args, "--tls-cert", certificates[who]) }
	restore := func(args ...string) (revert []string) {
		t.Helper()
		var v struct{ Revert string }
		noError(t, n.JSON(t.Context(), &v, append([]string{"branch", "restore"}, args...)...))
		return strings.Fields(v.Revert)[3:]
	}

	staging := d.branch(n, "create", "team/staging", "before_accident", "--init", mask("first"), "--keep-large-objects")
	superseded := branchList(t, n)["team-staging"].Number
	issue("bob")
	issue("eve")
	old := d.branch(n, as("bob", "create", "feature/Old", "--from", "team/staging")...)
	refused(t, n, 1, []string{"collides", "feature-old"}, "branch", "create", "feature.old")
	refused(t, n, 3, []string{"does not exist"}, "branch", "rm", "feature.old")
	n.Must(t, "lsn", "--branch", "feature/Old")
	n.Must(t, "lsn", "--source", "feature/Old")

	// A refresh leaves the children alone.
	s.MustSQL(t, "shop", "insert into orders select generate_series(1, 50), 'secret'")
	mustQuery(t, old, "delete from orders where id > 10")
	want(t, d.branch(n, "reset", "team/staging", "latest"), summary, "50 first")
	want(t, old, summary, "10 first")
	restore(as("bob", restore(as("bob", "feature/Old", "latest")...)...)...)
	refused(t, n, 4, []string{"before"}, as("bob", "branch", "restore", "feature/Old", "before_accident")...)
	want(t, d.branch(n, as("bob", "reset", "feature/Old")...), summary, "1000 first")
	d.branch(n, as("bob", "create", "nested", "--from", "feature/Old")...)
	refused(t, n, 1, []string{"as a superuser"}, "branch", "create", "x", "--from", "nested", "--init", mask("x"))

	refused(t, n, 0, []string{"feature-old, nested"}, "branch", "reset", "team/staging", "--init", mask("second"), "--endpoint", d.address())
	want(t, staging, summary, "50 second")
	refused(t, n, 1, []string{"reset feature-old latest"}, as("bob", "branch", "create", "x", "--from", "nested")...)
	if _, err := pgtest.Query(t.Context(), old+"@now", summary); err == nil {
		t.Error("the past of an outdated branch is readable")
	}

	closed := d.branch(n, as("eve", "create", "closed", "--from", "team/staging")...)
	mustQuery(t, closed, "delete from orders where id > 5")
	sessions := []*pgconn.PgConn{connectTo(t, closed), connectTo(t, closed+"@now")}
	n.Must(t, "cert", "revoke", "eve")
	for _, session := range sessions {
		eventually(t, "the session is terminated", func() (bool, string) { return session.Ping(t.Context()) != nil, "" })
	}
	queryFails(t, closed, summary, "revoked")
	refused(t, n, 1, []string{"issue a new one"}, "branch", "reset", "closed")

	dev := d.branch(n, "create", "dev", "--from", "team/staging")
	keep := func(rows int) (xid string) {
		xid = mustQuery(t, dev, fmt.Sprintf("with gone as (delete from orders where id > %d) select txid_current()", rows))
		mustQuery(t, dev, fmt.Sprintf("select pg_create_restore_point('has%d')", rows))
		return xid
	}
	keep(40)
	shared, abandoned := keep(30), keep(20)
	had20 := mustQuery(t, dev, "select clock_timestamp()")
	keep(10)
	mustQuery(t, dev, "create table filler as select generate_series(1, 5000)")
	revert := restore("dev", "has30")
	want(t, dev, summary, "30 second")
	for range 5 { // the abandoned transaction's ID commits here, too
		mustQuery(t, dev, "select txid_current()")
	}
	undo := []string{"undo", "--source", "dev", "--branch", revert[3], "--into", dev, "--apply", "--clones", d.home.Dir, "--xid"}
	refused(t, n, 1, []string{"did not commit on this server"}, append(undo, abandoned)...)
	n.Must(t, append(undo, shared)...)
	want(t, dev, summary, "40 second")
	n.Must(t, "changes", "--branch", "dev")
	n.Must(t, "du", "--branch", "dev")
	want(t, dev+"@has40", summary, "40 second")
	restore("dev", had20)
	want(t, dev, summary, "20 second")
	restore("dev", "has40")
	keep(35)

	n.Must(t, "retention", "set", "64kB", "--yes")
	check := func() {
		t.Helper()
		for name, value := range map[string]string{"team/staging": "50 second", "dev": "35 second"} {
			want(t, d.branch(n, "url", name), summary, value)
		}
		for _, outdated := range []string{"feature/Old", "nested"} { // only an admin can still get their data
			queryFails(t, d.branch(n, "url", outdated), summary, "predates the current masking script")
			want(t, d.branch(n, "create", "probe", "--from", outdated), summary, "1000 first")
			n.Must(t, "branch", "rm", "probe")
		}
		again := restore(revert...)
		want(t, d.branch(n, "url", "dev"), summary, "10 second")
		restore(again...)
		for _, args := range [][]string{{"reset", "feature/Old"}, {"restore", "feature/Old", "latest"}, {"reset", "nested", "latest"}} {
			refused(t, n, 1, []string{"reset feature-old latest"}, append([]string{"branch"}, args...)...)
		}
		refused(t, n, 1, []string{"revoked"}, "branch", "url", "closed")
		refused(t, n, 0, []string{`"feature-old" may still hold`}, "branch", "list")
		wantText(t, n.Must(t, "branch", "url", "dev", "-o", "json"), `"keep_large_objects": true`, `"erased"`)
	}
	collect := func(what string, done func() bool) {
		t.Helper()
		eventually(t, what, func() (bool, string) {
			backup, gc := n.Run(t.Context(), "backup", "now"), n.Run(t.Context(), "gc")
			return backup.Code == 0 && done(), backup.Stderr + gc.Stderr
		})
	}
	collect("the horizon has passed the forks", func() bool {
		return n.Run(t.Context(), "lsn", "--source", "dev", "--branch", revert[3], "--name", "has30").Code != 0
	})
	d.stop(syscall.SIGTERM)
	for _, node := range nodes {
		node.Kill9()
		if node.StartAgain(t.Context()) != nil {
			t.Fatal("a node did not start again")
		}
	}
	collect("the cluster is back", func() bool { return true })
	d.start()
	check()
	wantText(t, n.Run(t.Context(), "doctor").Stdout, "reset feature-old latest")

	d.stop(syscall.SIGTERM)
	collect("the backup is complete", func() bool { return true })
	for _, node := range nodes {
		node.Kill9()
	}
	n = nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: append(store, "--recover", "--node", "recovered")})
	d = newEndpoint(t, n)
	check()
	issue("eve")
	want(t, d.branch(n, as("eve", "restore", "closed", "latest")...), summary, "5 second")

	stored := func() bool {
		layers, _ := filepath.Glob(filepath.Join(objects, "layers", fmt.Sprint(superseded), "*"))
		return len(layers) > 0
	}
	want(t, d.branch(n, "reset", "feature/Old", "latest"), summary, "50 second")
	if !stored() {
		t.Error("the superseded lineage is not in the object store, although it has a descendant")
	}
	n.Must(t, "branch", "rm", "nested")
	collect("the superseded lineage is deleted", func() bool {
		return !stored() && n.Run(t.Context(), "lsn", "--branch", fmt.Sprint(superseded)).Code == 3
	})
}

//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
)

// Standbys, undo and proofs stay with their source, although another one has WAL of the same names.
func TestSourcesOfCopies(t *testing.T) {
	t.Parallel()
	w := newTwins(t)
	n, billing, primary, h := w.n, w.n.Source("billing"), w.servers["billing"], newCloneHome(t, w.n)
	for name, s := range w.servers {
		s.MustSQL(t, "postgres", "checkpoint", "select pg_create_restore_point('later')")
		caughtUp(t, n.Source(name), s)
	}
	p := startSQLProxy(t, n, h)
	fetching, streaming := filepath.Join(t.TempDir(), "fetching"), filepath.Join(t.TempDir(), "streaming")
	billing.Must(t, "restore", fetching, "--standby")
	from := conninfoAs(p.port, "app", "postgres", "options='-c everpage.source=billing'")
	if out, err := primary.Client(t.Context(), "pg_basebackup", "-D", streaming, "-d", from, "-X", "stream", "-R", "--no-sync"); err != nil {
		t.Fatalf("%s, %v", out, err)
	}
	standbys := []string{openTwin(t, fetching).URI("postgres"), openTwin(t, streaming).URI("postgres"), h.create(t, "follower", "--standby", "--source", "billing").URI}

	billing.Must(t, "undo", "--xid", w.xids["billing"], "--into", primary.URI("postgres"), "--apply", "--clones", h.Dir)
	want(t, primary.URI("postgres"), selectName, "nobody")
	want(t, w.servers["default"].URI("postgres"), selectName, "default")
	for _, uri := range standbys {
		eventually(t, "the standby follows billing", func() (bool, string) {
			got, err := pgtest.Query(t.Context(), uri, selectName)
			return got == "nobody", fmt.Sprintf("%s: %q, %v", uri, got, err)
		})
	}
	billing.Must(t, "prove", "--name", "named", "--sample", "64kB", "--query", "select name = 'billing' from whose", "--clones", h.Dir)

	implied := filepath.Join(t.TempDir(), "implied")
	n.Must(t, "restore", implied, "--standby")
	conf := textOfFile(t, filepath.Join(implied, "postgresql.auto.conf"))
	wantText(t, conf, "restore_command = 'EVERPAGE_SOURCE=default ")

	// An endpoint serves only what its flag or its certificate allows, and that source is then implied.
	certificate := filepath.Join(t.TempDir(), "billing.pem")
	n.Must(t, "cert", "issue", "team", "--role", "reader", "--source", "billing", "--out", certificate)
	for _, limit := range []string{"--source=billing", "--node-cert=" + certificate} {
		p := startSQLProxy(t, n, h, limit)
		want(t, conninfoAs(p.port, "app", "postgres@named"), selectName, "billing")
		if state := loginState(t, p.port, "app", "postgres@named", "everpage.source=default"); state != "28P01" {
			t.Errorf("%s: a login to default: %s", limit, state)
		}
	}
	refused(t, n, 3, []string{`source "nope" does not exist`}, "sql", "--listen", "127.0.0.1:0", "--clones", h.Dir, "--source", "nope")
}

// What was made of an implied source does not move to the next one.
func TestSourcesImpliedLater(t *testing.T) {
	t.Parallel()
	w := newTwins(t)
	n, h := w.n, newCloneHome(t, w.n)
	p := startSQLProxy(t, n, h)
	n.Must(t, "detach")
	n.Must(t, "source", "rm", "default", "--yes")
	refused(t, n, 126, []string{"was removed"}, "wal", "fetch", "0000000100000000000000FF", filepath.Join(t.TempDir(), "wal"), "--source", "default")
	refused(t, n, 126, []string{"was removed"}, "wal", "fetch", "0000000100000000000000FF", filepath.Join(t.TempDir(), "wal"))
	refused(t, n, 1, []string{`not the server of source "billing"`}, "attach", newPrimary(t, nil).URI("postgres"))
	want(t, conninfoAs(p.port, "app", "postgres@named"), selectName, "billing")
	c := h.create(t, "implied")
	if c.Source != "billing" {
		t.Errorf("the clone's source is %q", c.Source)
	}

	attach(t, n.Source("third"), w.servers["default"])
	refused(t, n, 2, []string{"billing, third"}, "restore", filepath.Join(t.TempDir(), "none"))
	if state := loginState(t, p.port, "app", "postgres@named"); state != "22023" {
		t.Errorf("a login without a source: %s", state)
	}
	n.Must(t, "cluster", "set", "replicas", "1")
	n.Must(t, "source", "rm", "default", "--undo")
	noError(t, h.KillSupervisor())
	noError(t, h.Supervise())
	noError(t, h.Restart(t.Context(), "implied"))
	want(t, c.URI, selectName, "billing")
	want(t, conninfoAs(p.port, "app", "postgres@named"), selectName, "default")
}

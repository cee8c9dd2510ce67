//go:build long

package e2e

import (
	"path/filepath"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
)

// testReleasedMasking upgrades a parent that the release has masked, and masks it again.
func testReleasedMasking(t *testing.T, release string) {
	n := nodetest.New(t, nodetest.Config{Binary: release, Data: filepath.Join(t.TempDir(), "node")})
	shopPrimary(t, n)
	d := newEndpoint(t, n)
	d.stop(syscall.SIGTERM)
	d.wrapper = []string{"sh", "-c", `shift; exec "$0" "$@"`, release}
	d.flag = "--door"
	d.start()
	const summary = "select count(*) || ' ' || min(what) from orders"
	script, certificate := scriptFile(t, "update orders set what = 'masked'"), filepath.Join(t.TempDir(), "ci.pem")
	developer := func(args ...string) string { return d.branch(n, append(args, "--tls-cert", certificate)...) }
	d.branch(n, "create", "staging", "before_accident", "--dbname", "shop", "--init", script)
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--source", "default", "--out", certificate)
	old := developer("create", "old", "--from", "staging")
	mustQuery(t, old, "delete from orders where id > 10")
	below := d.branch(n, "create", "below", "--from", "old", "--init", script)
	mustQuery(t, below, "select pg_create_restore_point('has10')")
	mustQuery(t, below, "delete from orders")

	d.stop(syscall.SIGTERM)
	n.Kill9()
	n.SetBinary(everpage)
	noError(t, n.StartAgain(t.Context()))
	d.wrapper = nil
	d.flag = ""
	d.start()
	queryFails(t, developer("create", "between", "--from", "staging"), "create database own", "permission denied")
	d.branch(n, "restore", "below", "has10")
	want(t, below, summary, "10 masked")

	d.branch(n, "reset", "staging")
	want(t, old, summary, "10 masked")
	developer("reset", "old") // to the pages that the release has masked
	queryFails(t, old, "set role postgres", "permission denied")
	developer("reset", "old", "latest")
	want(t, old, summary, "1000 masked")
	for _, uri := range []string{old, developer("create", "direct", "--source", "default", "--dbname", "shop")} {
		mustQuery(t, uri, "set role postgres")
		queryFails(t, uri, "select pg_read_file('PG_VERSION')", "permission denied")
	}
}

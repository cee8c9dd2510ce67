package e2e

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"everpage/cmd/compute/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// renewCertificate replaces a file with a new certificate.
func renewCertificate(t *testing.T, n *nodetest.Node, name, file string) {
	t.Helper()
	n.Must(t, "cert", "issue", name, "--role", "reader", "--out", file+".new")
	noError(t, os.Rename(file+".new", file))
}

// A revocation stands in for an expiry, which would need a timer.
func TestCloneUsesRenewedCertificate_Slow(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t), newNode(t, "--shards", "2")
	fillTables(t, s, 1000)
	attach(t, n, s)
	file := filepath.Join(t.TempDir(), "app.pem")
	renewCertificate(t, n, "old", file)
	home := newCloneHome(t, n)
	c := home.create(t, "c", "--tls-cert", file)

	n.Must(t, "cert", "revoke", "old")
	awaitCloneState(t, home, "c", clone.Running, "revoked")
	renewCertificate(t, n, "new", file)
	awaitCloneState(t, home, "c", clone.Running, "")
	eventually(t, "the clone reads new pages", func() (bool, string) {
		count, err := pgtest.Query(t.Context(), c.URI, "select count(*) from f3")
		return count == "1000", fmt.Sprint(count, err)
	})
}

func TestEndpointShowsRenewedCertificate(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t), newNode(t, "--shards", "2")
	attach(t, n, s)
	file := filepath.Join(t.TempDir(), "endpoint.pem")
	renewCertificate(t, n, "old", file)
	endpoint := newEndpoint(t, n, "--tls-cert", file)
	wantShown := func(name string) {
		t.Helper()
		config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"postgresql"}}
		conn, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", endpoint.address(), config)
		noError(t, err)
		defer conn.Close()
		if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != name {
			t.Errorf("the endpoint shows the certificate %q, want %q", got, name)
		}
	}
	wantShown("old")
	noError(t, os.Truncate(file, 100)) // as while it is being written
	wantShown("old")
	renewCertificate(t, n, "new", file)
	wantShown("new")
}

package e2e

import (
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"everpage/cmd/clone"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Of two removals that each leave one synchronous standby, one is refused. The other node exits, and its slot goes.
func TestStandbysAreRemovedOneAtATime_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	nodes := newCluster(t, 3, "--shards", "2")
	attach(t, nodes[0], s)
	settled(t, nodes[0], map[string]int{"node1": 2, "node2": 2, "node3": 2})
	setSynchronous(t, s, "ANY 1 (node2, node3)")
	waitValue(t, s, "select count(*) from pg_stat_replication where sync_state = 'quorum' and state = 'streaming'", "2")

	var results [3]nodetest.Result
	var removing sync.WaitGroup
	for i := 1; i < 3; i++ {
		removing.Go(func() { results[i] = nodes[i].Run(t.Context(), "node", "remove", fmt.Sprint("node", i+1)) })
	}
	removing.Wait()
	removed, kept := 1, 2
	if results[removed].Code != 0 {
		removed, kept = kept, removed
	}
	if results[removed].Code != 0 || !strings.Contains(results[kept].Stderr, "synchronous_standby_names") {
		t.Fatalf("want one removal and one refusal, got %+v", results[1:])
	}
	eventually(t, "the removed node exits", func() (bool, string) {
		select {
		case <-nodes[removed].Done():
			return true, ""
		default:
			return false, "it runs"
		}
	})
	if err := nodes[removed].Stop(); err != nil {
		t.Errorf("its exit: %v", err)
	}
	waitValue(t, s, fmt.Sprintf("select count(*) from pg_replication_slots where slot_name like '%%node%d'", removed+1), "0")
	commitSynchronously(t, s)
}

// renewCertificate replaces a file with a new certificate.
func renewCertificate(t *testing.T, n *nodetest.Node, name, file string) {
	t.Helper()
	n.Must(t, "cert", "issue", name, "--role", "reader", "--out", file+".new")
	if err := os.Rename(file+".new", file); err != nil {
		t.Fatal(err)
	}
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
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != name {
			t.Errorf("the endpoint shows the certificate %q, want %q", got, name)
		}
	}
	wantShown("old")
	if err := os.Truncate(file, 100); err != nil { // as while it is being written
		t.Fatal(err)
	}
	wantShown("old")
	renewCertificate(t, n, "new", file)
	wantShown("new")
}

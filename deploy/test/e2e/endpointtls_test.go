package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc/codes"

	"everpage/cluster/pki"
	"everpage/pageapi/access"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestEndpointCanBeVerified_Slow(t *testing.T) {
	t.Parallel()
	n, s := newNode(t), newPrimary(t)
	attach(t, n, s)
	reader, readerFile := limitedCertificate(t, n, "reader")
	d := newEndpoint(t, n, "--sql-require-tls", "--sql-host", "branches.example", "--node-cert", readerFile)
	plain := d.branch(n, "create", "PR-17", "--database", "postgres", "--init", scriptFile(t, "select 1"), "--accept", "unmasked")
	queryFails(t, plain+"?sslmode=disable", "select", "requires TLS")

	rootCert := filepath.Join(dirOfServer(t, s, "/var/tmp"), "a b&c", "ca.crt")
	verifying := d.branch(n, "url", "pr-17", "--verify-with", "libpq", "--root-cert", rootCert)
	for suffix, valid := range map[string]bool{
		"": true, "&host=branches.example&hostaddr=127.0.0.1": true, "&host=other.example&hostaddr=127.0.0.1": false,
	} {
		if out, err := s.Psql(t.Context(), verifying+suffix, "select 1", nil); (err == nil) != valid {
			t.Errorf("psql with %q: %s, %v", suffix, out, err)
		}
	}
	got := d.branch(n, "exec", "PR-17", "--verify-with", "libpq", "--root-cert", rootCert, "--", "printenv", "PGSSLMODE", "PGSSLROOTCERT", "DATABASE_URL")
	if got != "verify-full\n"+rootCert+"\n"+verifying {
		t.Errorf("the environment has %s", got)
	}

	t.Run("a limited endpoint encrypts, but cannot pose as another", func(t *testing.T) {
		_, limited := limitedCertificate(t, n, "team", "default")
		other := newEndpoint(t, n, "--node-cert", limited)
		mustQuery(t, other.through(plain)+"?sslmode=require", "select 1")
		queryFails(t, other.through(verifying), "select", "certificate")
	})

	t.Run("its certificate is neither a node's nor a client's", func(t *testing.T) {
		key, request, err := pki.NewKey()
		noError(t, err)
		admin := pb.NewAdminServiceClient(connectAs(t, n.Address(), reader))
		if _, err := admin.IssueEndpointCertificate(t.Context(), &pb.IssueEndpointCertificateRequest{Request: request, Hosts: []string{pki.ServerName}}); err == nil {
			t.Error("it got the name of all nodes")
		}
		issued, err := admin.IssueEndpointCertificate(t.Context(), &pb.IssueEndpointCertificateRequest{Request: request, Hosts: []string{"127.0.0.1", "NODE1"}})
		noError(t, err)
		leaf, err := x509.ParseCertificate(issued.Certificate)
		noError(t, err)
		asServer := tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
		if leaf.VerifyHostname("node1") == nil || reader.Client("127.0.0.1").VerifyConnection(asServer) == nil {
			t.Error("a client takes it for a node")
		}
		asClient, err := pki.New(key, issued.Certificate, issued.Authorities)
		noError(t, err)
		conn := connectAs(t, n.Address(), asClient)
		for method := range access.Table {
			if text, code := callAny(t, conn, "", method, nil); code != codes.PermissionDenied {
				t.Errorf("%s: %s", method, text)
			}
		}
	})

	t.Run("an existing file is kept", func(t *testing.T) {
		own := scriptFile(t, "another CA")
		d.branch(n, "url", "pr-17", "--verify-with", "jdbc", "--root-cert", own)
		if text, err := os.ReadFile(own); err != nil || string(text) != "another CA" {
			t.Errorf("it has %q, %v", text, err)
		}
	})
}

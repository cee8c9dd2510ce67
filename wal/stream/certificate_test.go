package stream_test

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/stream"
)

// enableTLS restarts a server with a self-signed certificate.
func enableTLS(t *testing.T, s *pgtest.Server) {
	t.Helper()
	source := httptest.NewTLSServer(nil) // for its self-signed certificate
	source.Close()
	pair := source.TLS.Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	// The server writes the files itself, so that they are its own.
	for name, block := range map[string]*pem.Block{"server.crt": {Type: "CERTIFICATE", Bytes: pair.Certificate[0]}, "server.key": {Type: "PRIVATE KEY", Bytes: key}} {
		s.MustSQL(t, "postgres", fmt.Sprintf("copy (select regexp_split_to_table('%s', '\n')) to program 'umask 077; cat >%s'", pem.EncodeToMemory(block), name))
	}
	s.MustSQL(t, "postgres", "alter system set ssl = on", "alter system set ssl_ca_file = 'server.crt'")
	if err := s.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestMissingClientCertificate(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{HBA: []string{"hostssl all,replication r 127.0.0.1/32 cert", "host all,replication r 127.0.0.1/32 reject"}})
	s.MustSQL(t, "postgres", "create role r login replication")
	enableTLS(t, s)
	for _, mode := range []string{"require", "prefer", "allow"} {
		_, err := stream.Connect(t.Context(), fmt.Sprintf("host=127.0.0.1 port=%d user=r sslmode=%s", s.Port(), mode), stream.Replication, "test")
		if !errors.Is(err, stream.ErrCertificate) || !strings.Contains(err.Error(), "sslcert and sslkey") || strings.Contains(err.Error(), "pg_hba.conf") {
			t.Errorf("sslmode=%s: %v", mode, err)
		}
	}
}

package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"everpage/cluster/pki"
	"everpage/cmd/compute/endpoint/servercert"
	"everpage/cmd/compute/endpoint/sqlproxy"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
)

// chooseCertificate is the type of tls.Config.GetCertificate.
type chooseCertificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)

// givenCertificate checks the flags for TLS. Its result returns the server certificate that the user has supplied, or nil.
func (s *sqlFlags) givenCertificate() (chooseCertificate, error) {
	for _, host := range s.hosts {
		if err := pki.CheckEndpointHost(host); err != nil {
			return nil, fmt.Errorf("--sql-host: %w", err)
		}
	}
	if s.cert == "" && s.key != "" {
		return nil, errors.New("--tls-key requires --tls-cert")
	}
	if s.cert == "" {
		return s.certificateOfNode, nil
	}
	current, err := pki.Reloading(pki.Files{Certificate: s.cert, Key: cmp.Or(s.key, s.cert)}, loadKeyPair)
	if err != nil {
		return nil, err
	}
	return func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return current(), nil }, nil
}

// certificateOfNode returns the certificate of the node in this process, if that is an organization's or the client
// asks for the node by name.
func (s *sqlFlags) certificateOfNode(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if s.node == nil {
		return nil, nil
	}
	c, err := s.node.Certificate(hello)
	if err != nil || c == nil {
		return nil, err
	}
	if pki.IssuedByCluster(c.Leaf) && c.Leaf.VerifyHostname(hello.ServerName) != nil {
		return nil, nil
	}
	return c, nil
}

// issuedCertificate returns the cache of a certificate from the cluster's CA, for a listener and its other addresses.
func (s *sqlFlags) issuedCertificate(g *globals, log *slog.Logger, listening net.Addr, addresses ...string) *servercert.Cache {
	given := slices.Clone(s.hosts)
	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(address) // it has been checked
		given = append(given, host)
	}
	cluster := g.ofCluster()
	issue := func(ctx context.Context, request []byte) (certificate []byte, err error) {
		hosts := servercert.Hosts(listening.(*net.TCPAddr).IP, given...)
		resp, err := callAdmin(ctx, cluster, pb.AdminServiceClient.IssueEndpointCertificate, &pb.IssueEndpointCertificateRequest{Request: request, Hosts: hosts})
		return resp.GetCertificate(), err
	}
	return &servercert.Cache{Issue: issue, Log: log}
}

// endpointTLS presents the given certificate, or else the issued one, the node's or a self-signed one.
func (s *sqlFlags) endpointTLS(ctx context.Context, given chooseCertificate, issued *servercert.Cache) *tls.Config {
	choose := func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if c, err := given(hello); err != nil || c != nil {
			return c, err
		}
		if c := issued.Get(ctx); c != nil {
			return c, nil
		}
		if s.node != nil {
			if c, err := s.node.Certificate(hello); err != nil || c != nil {
				return c, err
			}
		}
		c, err := sqlproxy.SelfSigned()
		return &c, err
	}
	return &tls.Config{GetCertificate: choose, NextProtos: []string{"postgresql"}}
}

func loadKeyPair(files pki.Files) (*tls.Certificate, error) {
	certificate, err := disk.ReadInput(files.Certificate)
	if err != nil {
		return nil, err
	}
	key, err := disk.ReadInput(files.Key)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(disk.Text(certificate), disk.Text(key))
	return &pair, err
}

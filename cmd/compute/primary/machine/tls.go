package machine

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file gives a new database a certificate of the cluster, and renews that. It has PostgreSQL's default file names, so it is
// kept, goes into backups, and is replaced like any other.

const (
	certificateFile = "server.crt"
	keyFile         = "server.key"

	renewBefore    = 30 * 24 * time.Hour
	certifyTimeout = 10 * time.Second
)

// enableTLS turns TLS on in the first directory of a database. It reports false if the cluster has no certificates.
func (m *Machine) enableTLS(ctx context.Context, pages *pageapi.Client, root *os.Root) (bool, error) {
	err := m.createCertificate(ctx, pages, root)
	if errors.Is(err, pageapi.ErrNoCertificates) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	settings, err := root.ReadFile("postgresql.conf")
	if err != nil {
		return false, err
	}
	return true, replaceFile(root, "postgresql.conf", withSetting(settings, "ssl", "on"))
}

// replaceLostKey follows a recovery from an object store without a store key, which has no private key.
func (m *Machine) replaceLostKey(ctx context.Context, pages *pageapi.Client, root *os.Root, lost []string) error {
	if !slices.Contains(lost, keyFile) {
		return nil
	}
	if err := m.createCertificate(ctx, pages, root); !errors.Is(err, pageapi.ErrNoCertificates) {
		return err
	}
	return nil
}

func (m *Machine) createCertificate(ctx context.Context, pages *pageapi.Client, root *os.Root) error {
	key, err := pki.NewServerKey()
	if err != nil {
		return err
	}
	certificate, err := issue(ctx, pages, key, m.HostNames)
	if err != nil {
		return fmt.Errorf("could not get a certificate for the server: %w", err)
	}
	return errors.Join(replaceFile(root, keyFile, key), replaceFile(root, certificateFile, certificate))
}

func issue(ctx context.Context, pages *pageapi.Client, key []byte, hosts []string) ([]byte, error) {
	request, err := pki.RequestOf(key)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, certifyTimeout)
	defer cancel()
	issued, err := pages.IssueServerCertificate(ctx, &pb.IssueEndpointCertificateRequest{Request: request, Hosts: validHosts(hosts)})
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issued.GetCertificate()}), err
}

func validHosts(hosts []string) []string {
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(host string) bool { return pki.CheckEndpointHost(host) != nil })
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// Certify implements primary.Server.
func (s *server) Certify(ctx context.Context, pages *pageapi.Client, hosts []string) error {
	hosts = validHosts(slices.Concat(s.HostNames, hosts))
	return s.inDirectory(s.dir, func(root *os.Root) error {
		encoded, err := root.ReadFile(certificateFile)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		current := pki.ServerCertificateIn(encoded)
		if current == nil { // it is the user's
			return nil
		}
		isDue, err := needsRenewal(ctx, pages, current, hosts)
		if err != nil || !isDue {
			return err
		}
		key, err := root.ReadFile(keyFile)
		if err != nil {
			return err
		}
		if !pki.IsKeyOf(key, encoded) { // the user is replacing both
			return nil
		}
		renewed, err := issue(ctx, pages, key, hosts)
		if err != nil {
			return err
		}
		if err := replaceFile(root, certificateFile, renewed); err != nil {
			return err
		}
		s.Log.Info("renewed the server's certificate; reloading the server", "hosts", hosts)
		s.Reload()
		return nil
	})
}

// needsRenewal reports whether a certificate is about to expire, lacks a host, or is of an authority that has ended.
func needsRenewal(ctx context.Context, pages *pageapi.Client, c *x509.Certificate, hosts []string) (bool, error) {
	isMissing := func(host string) bool { return c.VerifyHostname(host) != nil }
	if time.Until(c.NotAfter) < renewBefore || slices.ContainsFunc(hosts, isMissing) {
		return true, nil
	}
	ctx, cancel := context.WithTimeout(ctx, certifyTimeout)
	defer cancel()
	authorities, err := pages.ListAuthorities(ctx)
	hasSigned := func(encoded []byte) bool {
		authority, err := x509.ParseCertificate(encoded)
		return err == nil && c.CheckSignatureFrom(authority) == nil
	}
	return !slices.ContainsFunc(authorities, hasSigned), err
}

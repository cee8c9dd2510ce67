package pki

import (
	"crypto"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
)

const (
	// endpointLife is the lifetime of an SQL endpoint's certificate. SQL clients check no revocation, so it is short.
	endpointLife = 24 * time.Hour
	// MaxEndpointHosts bounds the names and addresses in it.
	MaxEndpointHosts = 100
	// endpointUnit takes the place of a role in it. No release permits anything to that role.
	endpointUnit = "endpoint"
)

// CheckEndpointHost refuses a host that an SQL endpoint's certificate cannot name.
func CheckEndpointHost(host string) error {
	const maxName = 253
	switch {
	case net.ParseIP(host) != nil:
		return nil
	case strings.EqualFold(host, ServerName):
		return fmt.Errorf("the name %s is reserved for nodes", ServerName)
	case len(host) > maxName || !hostName.MatchString(host):
		return fmt.Errorf("%.80q is neither a host name nor an IP address", host)
	}
	return nil
}

// IssueEndpoint signs the server certificate of an SQL endpoint. Like those of nodes, it comes from the oldest trusted
// authority, which all clients know.
func (s *Secrets) IssueEndpoint(hosts []string, public crypto.PublicKey, now time.Time) (*x509.Certificate, error) {
	return s.issueForHosts("SQL endpoint", endpointLife, hosts, public, now)
}

func (s *Secrets) issueForHosts(name string, life time.Duration, hosts []string, public crypto.PublicKey, now time.Time) (*x509.Certificate, error) {
	if len(hosts) == 0 || len(hosts) > MaxEndpointHosts {
		return nil, fmt.Errorf("the certificate of the %s must name 1 to %d hosts", name, MaxEndpointHosts)
	}
	template := &x509.Certificate{
		SerialNumber: serial(),
		Subject:      pkix.Name{Organization: []string{organisation}, OrganizationalUnit: []string{endpointUnit}, CommonName: name},
		NotBefore:    now.Add(-skew),
		NotAfter:     now.Add(life),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	for _, host := range hosts {
		if err := CheckEndpointHost(host); err != nil {
			return nil, err
		}
		ip := net.ParseIP(host)
		if ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		}
		if hostName.MatchString(host) { // also an IPv4 address, which libpq before 15 looks for only among the names
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return s.ofNodes(now).sign(template, public)
}

// IssuedByCluster reports whether a certificate claims to come from a cluster's own authority. It verifies nothing.
func IssuedByCluster(c *x509.Certificate) bool {
	return slices.Contains(c.Issuer.Organization, organisation)
}

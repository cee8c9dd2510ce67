// Package servercert provides the certificate that the cluster's authority issues to an SQL endpoint.
package servercert

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"everpage/cluster/pki"
)

const (
	// renewAfter is less than the ten minutes for which a replaced authority stays trusted at least.
	renewAfter = 5 * time.Minute
	retryAfter = 5 * time.Second
	// issueTimeout bounds how long the nodes can delay a handshake.
	issueTimeout = 2 * time.Second
)

// Cache obtains a certificate when a client needs one. Its key exists only in memory.
type Cache struct {
	// Issue has a node sign a certificate request. Both are in DER.
	Issue func(ctx context.Context, request []byte) (certificate []byte, err error)
	Log   *slog.Logger

	mu      sync.Mutex
	current *tls.Certificate
	due     time.Time // of the next attempt
	failure error     // of the last one
}

// Get returns the certificate, after renewing it if that is due. It returns nil if there is no valid one.
func (c *Cache) Get(ctx context.Context) *tls.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !time.Now().Before(c.due) {
		c.renew(ctx)
	}
	if c.current == nil || time.Now().After(c.current.Leaf.NotAfter) {
		return nil
	}
	return c.current
}

func (c *Cache) renew(ctx context.Context) {
	issued, err := c.obtain(ctx)
	if err != nil && c.failure == nil {
		c.Log.Warn("could not obtain a certificate from the cluster's CA; without a valid one, clients cannot verify this endpoint", "error", err)
	}
	c.failure = err
	if err != nil {
		c.due = time.Now().Add(retryAfter)
		return
	}
	c.current = issued
	c.due = time.Now().Add(renewAfter)
}

func (c *Cache) obtain(ctx context.Context) (*tls.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, issueTimeout)
	defer cancel()
	key, request, err := pki.NewKey()
	if err != nil {
		return nil, err
	}
	der, err := c.Issue(ctx, request)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}, nil
}

// Hosts lists the given hosts, and then the others under which clients may reach a listener on this machine. It omits
// those that a certificate cannot name.
func Hosts(listening net.IP, given ...string) (hosts []string) {
	name, _ := os.Hostname() // an empty one is omitted
	all := slices.Concat(given, []string{name, listening.String(), "localhost", "127.0.0.1", "::1"})
	if listening.IsUnspecified() {
		addresses, _ := net.InterfaceAddrs() // without them, the user has to give the hosts
		for _, address := range addresses {
			if network, ok := address.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
				all = append(all, network.IP.String())
			}
		}
	}
	for _, host := range all {
		if pki.CheckEndpointHost(host) == nil && !net.ParseIP(host).IsUnspecified() && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	return hosts[:min(len(hosts), pki.MaxEndpointHosts)]
}

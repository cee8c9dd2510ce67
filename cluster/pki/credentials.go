package pki

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"everpage/wal/disk"
)

// Credentials holds an endpoint's certificate and trusted authorities. They may be updated while in use.
type Credentials struct {
	now atomic.Pointer[material]
	// Clock is the time by which certificates expire.
	clock func() time.Time
}

// material is one state of credentials. It does not change.
type material struct {
	own     *tls.Certificate // nil: nothing to show
	trusted []*x509.Certificate
	roots   *x509.CertPool
	pinned  string // the fingerprint of the only authority to trust, which the other end shows itself; "": roots count
	revoked map[string]bool
	outside *outside
}

// outside is an organisation's own PKI beside that of the cluster.
type outside struct {
	own   *tls.Certificate
	roots *x509.CertPool
	roles map[string]Role // by common name: a valid certificate alone grants nothing
}

func newCredentials(m *material) *Credentials {
	c := &Credentials{clock: time.Now}
	c.now.Store(m)
	return c
}

// Pinned returns credentials without a certificate that trust one authority by its fingerprint, for a node that joins
// with a token.
func Pinned(authority string) *Credentials { return newCredentials(&material{pinned: authority}) }

// ForNode returns credentials for a node, with a new certificate.
func (s *Secrets) ForNode(name string, now time.Time) (*Credentials, error) {
	c := newCredentials(&material{})
	return c, c.Renew(s, name, now)
}

// Renew reissues a node's certificate and updates the trusted authorities.
func (c *Credentials) Renew(s *Secrets, name string, now time.Time) error {
	key, _, err := NewKey()
	if err != nil {
		return err
	}
	authority := s.ofNodes(now)
	leaf, err := authority.Issue(Node, name, key.Public(), NodeLife, now)
	if err != nil {
		return err
	}
	return c.change(func(m *material) error {
		if m.own, err = pair(key, []*x509.Certificate{leaf}); err != nil {
			return err
		}
		// A new node knows only the fingerprint of the authority, so the authority's own certificate comes with it.
		m.own.Certificate = append(m.own.Certificate, authority.Certificate)
		return m.trust(s.Trusted(now))
	})
}

// trust replaces the trusted authorities.
func (m *material) trust(authorities [][]byte) error {
	m.trusted = nil
	for _, der := range authorities {
		a, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		m.trusted = append(m.trusted, a)
	}
	m.roots = pool(m.trusted)
	return nil
}

func (c *Credentials) change(fn func(*material) error) error {
	for {
		old := c.now.Load()
		m := *old
		if err := fn(&m); err != nil {
			return err
		}
		if c.now.CompareAndSwap(old, &m) {
			return nil
		}
	}
}

// Revoke sets the serial numbers of the revoked certificates.
func (c *Credentials) Revoke(serials []string) {
	revoked := map[string]bool{}
	for _, s := range serials {
		revoked[s] = true
	}
	_ = c.change(func(m *material) error { m.revoked = revoked; return nil }) // fn never fails
}

// Expires returns the expiry time of the endpoint's own certificate.
func (c *Credentials) Expires() time.Time { return c.now.Load().own.Leaf.NotAfter }

// Leaf returns the endpoint's own certificate, or nil.
func (c *Credentials) Leaf() *x509.Certificate {
	if own := c.now.Load().own; own != nil {
		return own.Leaf
	}
	return nil
}

// Files name certificates on disk. All three may be the same file.
type Files struct {
	Authority   string `json:",omitempty"` // trusted CA certificates
	Certificate string `json:",omitempty"`
	Key         string `json:",omitempty"`
}

// complete fills in what was not named.
func (f Files) complete() Files {
	f.Key = cmp.Or(f.Key, f.Certificate)
	f.Authority = cmp.Or(f.Authority, f.Certificate)
	return f
}

func (f Files) load() (own *tls.Certificate, trusted []*x509.Certificate, err error) {
	f = f.complete()
	read := func(path string) ([]*x509.Certificate, any, error) {
		b, err := disk.ReadInput(path)
		if err != nil {
			return nil, nil, err
		}
		certificates, key, err := parsePEM(b)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", path, err)
		}
		return certificates, key, nil
	}
	if f.Certificate != "" {
		chain, _, err := read(f.Certificate)
		if err != nil {
			return nil, nil, err
		}
		_, key, err := read(f.Key)
		if err != nil {
			return nil, nil, err
		}
		chain = slices.DeleteFunc(chain, func(c *x509.Certificate) bool { return c.IsCA && bytes.Equal(c.RawIssuer, c.RawSubject) })
		if own, err = pair(key, chain); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", f.Certificate, err)
		}
	}
	all, _, err := read(f.Authority)
	if err != nil {
		return nil, nil, err
	}
	for _, c := range all {
		if c.IsCA {
			trusted = append(trusted, c)
		}
	}
	if len(trusted) == 0 {
		return nil, nil, fmt.Errorf("%s contains no CA certificate: specify one with --tls-ca", f.Authority)
	}
	return own, trusted, nil
}

// New returns client credentials for a newly issued certificate.
func New(key *ecdsa.PrivateKey, certificate []byte, authorities [][]byte) (*Credentials, error) {
	m := &material{}
	leaf, err := x509.ParseCertificate(certificate)
	if err != nil {
		return nil, err
	}
	if err := m.trust(authorities); err != nil {
		return nil, err
	}
	m.own, err = pair(key, []*x509.Certificate{leaf})
	return newCredentials(m), err
}

// Load reads a client's certificate and trusted authorities.
func Load(f Files) (*Credentials, error) {
	own, trusted, err := f.load()
	if err != nil {
		return nil, err
	}
	return newCredentials(&material{own: own, trusted: trusted, roots: pool(trusted)}), nil
}

// Outside makes a node present an organization's own certificate to clients, and accept that organization's client
// certificates whose common names are in roles. Call it again to reload the files.
func (c *Credentials) Outside(f Files, roles map[string]Role) error {
	own, trusted, err := f.load()
	if err != nil {
		return err
	}
	o := &outside{own: own, roots: pool(trusted), roles: roles}
	return c.change(func(m *material) error { m.outside = o; return nil })
}

// ServerName is the DNS name in the certificate of every node. A client with a certificate of the cluster sends it as
// SNI, which selects the cluster's own certificate on a node that also has an organization's.
const ServerName = "everpage.internal"

// Client returns the TLS configuration for connecting to a node at host.
func (c *Credentials) Client(host string) *tls.Config {
	m := c.now.Load()
	name := ServerName
	if m.pinned == "" && !m.ofCluster() {
		name = host
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: name, InsecureSkipVerify: true, // VerifyConnection does: a node is known by its role, not by its address
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			if own := c.now.Load().own; own != nil {
				return own, nil
			}
			return &tls.Certificate{}, nil
		},
		VerifyConnection: func(s tls.ConnectionState) error {
			if !m.ofCluster() && m.pinned == "" {
				_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: m.roots, Intermediates: pool(s.PeerCertificates[1:]), DNSName: host, CurrentTime: c.clock()})
				return err
			}
			id, err := c.identify(s.PeerCertificates)
			if err != nil {
				return fmt.Errorf("could not verify the node's certificate: %w", err)
			}
			if id.Role != Node {
				return fmt.Errorf("%s is not a node", id)
			}
			return nil
		},
	}
}

// ofCluster tells whether the trusted authority is a cluster's own.
func (m *material) ofCluster() bool {
	return len(m.trusted) > 0 && slices.Contains(m.trusted[0].Subject.Organization, organisation)
}

// Server returns the TLS configuration for accepting connections. A client without a certificate gets the role Nobody.
func (c *Credentials) Server() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ClientAuth: tls.RequestClientCert, SessionTicketsDisabled: true,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			m := c.now.Load()
			if m.outside != nil && m.outside.own != nil && hello.ServerName != ServerName {
				return m.outside.own, nil
			}
			return m.own, nil
		},
	}
}

// Peer returns the identity of the client of an accepted connection.
func (c *Credentials) Peer(s tls.ConnectionState) (Identity, error) {
	if len(s.PeerCertificates) == 0 {
		return Identity{}, nil
	}
	return c.identify(s.PeerCertificates)
}

func pool(list []*x509.Certificate) *x509.CertPool {
	p := x509.NewCertPool()
	for _, c := range list {
		p.AddCert(c)
	}
	return p
}

// identify says who shows a certificate, or why it doesn't count.
func (c *Credentials) identify(chain []*x509.Certificate) (Identity, error) {
	m, leaf := c.now.Load(), chain[0]
	if m.pinned != "" {
		return m.identifyPinned(chain, c.clock())
	}
	if err := c.valid(leaf); err != nil {
		return Identity{}, err
	}
	any := []x509.ExtKeyUsage{x509.ExtKeyUsageAny}
	_, err := leaf.Verify(x509.VerifyOptions{Roots: m.roots, KeyUsages: any, CurrentTime: c.clock()})
	if err == nil {
		who := IdentityOf(leaf)
		who.shown, who.ended = leaf, func() error { return c.counts(leaf) }
		return who, nil
	}
	if m.outside != nil {
		if _, err := leaf.Verify(x509.VerifyOptions{Roots: m.outside.roots, Intermediates: pool(chain[1:]), KeyUsages: any, CurrentTime: c.clock()}); err == nil {
			role, ok := m.outside.roles[leaf.Subject.CommonName]
			if !ok {
				return Identity{}, fmt.Errorf("the certificate of %q is valid, but that name has no role in --tls-roles", leaf.Subject.CommonName)
			}
			return Identity{Role: role, Name: leaf.Subject.CommonName, shown: leaf, ended: func() error { return c.counts(leaf) }}, nil
		}
	}
	return Identity{}, fmt.Errorf("the certificate of %q was issued by another authority than this cluster's CA", leaf.Subject.CommonName)
}

// counts tells whether a connection may go on. A certificate that expires meanwhile does not end it: long reads would fail that nobody did anything wrong in.
func (c *Credentials) counts(leaf *x509.Certificate) error {
	if m := c.now.Load(); len(m.revoked) > 0 && m.revoked[revocableSerial(leaf)] {
		return fmt.Errorf("the certificate of %q was revoked", leaf.Subject.CommonName)
	}
	return nil
}

// valid tells whether a certificate counts now, whoever signed it.
func (c *Credentials) valid(leaf *x509.Certificate) error {
	now := c.clock()
	switch {
	case now.After(leaf.NotAfter):
		return fmt.Errorf("the certificate of %q expired at %s: create a new one with \"everpage cert issue\"", leaf.Subject.CommonName, leaf.NotAfter.Format(time.RFC3339))
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("the certificate of %q is not valid before %s: check the system clocks", leaf.Subject.CommonName, leaf.NotBefore.Format(time.RFC3339))
	}
	return c.counts(leaf)
}

// identifyPinned knows a node by the authority that comes with it.
func (m *material) identifyPinned(chain []*x509.Certificate, now time.Time) (Identity, error) {
	leaf, authority := chain[0], chain[len(chain)-1]
	if len(chain) != 2 || Fingerprint(authority.Raw) != m.pinned {
		return Identity{}, errors.New("this is not the cluster that the token is for")
	}
	_, err := leaf.Verify(x509.VerifyOptions{Roots: pool(chain[1:]), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, CurrentTime: now})
	return IdentityOf(leaf), err
}

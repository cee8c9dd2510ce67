package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strings"
	"time"

	"everpage/wal/disk"
)

// organisation marks the certificates that nodes make. Only those name a role.
const organisation = "Everpage"

const (
	authorityLife = 10 * 365 * 24 * time.Hour
	// NodeLife is the lifetime of a node's certificate. The node renews it halfway through.
	NodeLife = 90 * 24 * time.Hour
	// skew is how far the clocks of two machines may differ.
	skew = 10 * time.Minute
)

// Authority signs certificates.
type Authority struct {
	Certificate []byte // DER
	Key         []byte // PKCS #8
	// Until is when trust in a rotated authority ends. If zero, it is trusted until it expires.
	Until time.Time `json:",omitzero"`
}

// NewAuthority creates an authority for a cluster.
func NewAuthority(cluster string, now time.Time) (Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Authority{}, err
	}
	t := &x509.Certificate{
		SerialNumber: serial(), Subject: pkix.Name{Organization: []string{organisation}, CommonName: "cluster " + cluster},
		NotBefore: now.Add(-skew), NotAfter: now.Add(authorityLife), IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return Authority{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return Authority{Certificate: der, Key: private}, err
}

// hostName matches the node names that are valid in a certificate as DNS names.
var hostName = regexp.MustCompile(`^[\w-]{1,63}(\.[\w-]{1,63})*$`)

// Issue signs a certificate for a public key.
func (a Authority) Issue(role Role, name string, public crypto.PublicKey, life time.Duration, now time.Time) (*x509.Certificate, error) {
	return a.IssueFor(Known(role, name), public, life, now)
}

// sourceUnit starts each organizational unit that limits a certificate to a source. Releases without limits take all
// units together for the role, find no such role, and so deny everything.
const sourceUnit = "source:"

// IdentityOf reads the identity in a certificate of a cluster's own authority. It does not verify the certificate.
func IdentityOf(c *x509.Certificate) Identity {
	who := Identity{Name: c.Subject.CommonName}
	for _, unit := range c.Subject.OrganizationalUnit {
		if source, ok := strings.CutPrefix(unit, sourceUnit); ok {
			who.Sources = append(who.Sources, source)
		} else {
			who.Role += Role(unit)
		}
	}
	slices.Sort(who.Sources)
	return who
}

// IssueFor is like Issue for an identity that may be limited to sources. If the identity was proven by a certificate,
// the new one expires no later than that one and is revoked with it.
func (a Authority) IssueFor(who Identity, public crypto.PublicKey, life time.Duration, now time.Time) (*x509.Certificate, error) {
	if err := who.CheckLimit(); err != nil {
		return nil, err
	}
	role, name, units := who.Role, who.Name, []string{string(who.Role)}
	for _, source := range who.Sources {
		units = append(units, sourceUnit+source)
	}
	until := now.Add(life)
	t := &x509.Certificate{
		SerialNumber: serial(), Subject: pkix.Name{Organization: []string{organisation}, OrganizationalUnit: units, CommonName: name},
		NotBefore: now.Add(-skew), NotAfter: until, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	t.Subject.SerialNumber = who.token
	if who.shown != nil {
		t.Subject.SerialNumber = revocableSerial(who.shown)
		if until.After(who.shown.NotAfter) {
			t.NotAfter = who.shown.NotAfter
		}
	}
	if role == Node {
		t.ExtKeyUsage = append(t.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		// Stock TLS clients verify a DNS name. Once there is one, they ignore the common name, so that is repeated.
		t.DNSNames = []string{ServerName}
		if hostName.MatchString(name) {
			t.DNSNames = append(t.DNSNames, name)
		}
	}
	return a.sign(t, public)
}

// sign creates a certificate from a template. It expires no later than the authority.
func (a Authority) sign(t *x509.Certificate, public crypto.PublicKey) (*x509.Certificate, error) {
	parent, err := x509.ParseCertificate(a.Certificate)
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(a.Key)
	if err != nil {
		return nil, err
	}
	if t.NotAfter.After(parent.NotAfter) {
		t.NotAfter = parent.NotAfter
	}
	der, err := x509.CreateCertificate(rand.Reader, t, parent, public, key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

func serial() *big.Int {
	b := random(16)
	b[0] &= 0x7f
	return new(big.Int).SetBytes(b)
}

// Serial returns the serial number by which a certificate is listed and revoked.
func Serial(c *x509.Certificate) string {
	return fmt.Sprintf("%032x", c.SerialNumber) // other authorities use up to 20 bytes
}

// revocableSerial is the serial whose revocation ends a certificate: for a lent one, that of the first in its lineage.
func revocableSerial(c *x509.Certificate) string {
	if lender := c.Subject.SerialNumber; lender != "" && slices.Contains(c.Subject.Organization, organisation) {
		return lender
	}
	return Serial(c)
}

// Fingerprint names an authority.
func Fingerprint(der []byte) string {
	sum := sha256.Sum256(der)
	return hex.EncodeToString(sum[:])
}

// NewKey generates a private key and a certificate signing request for it.
func NewKey() (key *ecdsa.PrivateKey, request []byte, err error) {
	if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		return nil, nil, err
	}
	request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	return key, request, err
}

// RequestedKey verifies the signature of a certificate signing request, and returns its public key.
func RequestedKey(request []byte) (crypto.PublicKey, error) {
	r, err := x509.ParseCertificateRequest(request)
	if err != nil {
		return nil, err
	}
	return r.PublicKey, r.CheckSignature()
}

// EncodePEM writes a key, its certificate and those of the authorities to trust into one file.
func EncodePEM(key *ecdsa.PrivateKey, certificate []byte, authorities [][]byte) ([]byte, error) {
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	b := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	for _, der := range append([][]byte{certificate}, authorities...) {
		b = append(b, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return b, nil
}

// parsePEM reads certificates and private keys, in any order.
func parsePEM(b []byte) (certificates []*x509.Certificate, key crypto.PrivateKey, err error) {
	for b = disk.Text(b); len(b) > 0; {
		var block *pem.Block
		if block, b = pem.Decode(b); block == nil {
			break
		}
		switch block.Type {
		case "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, nil, err
			}
			certificates = append(certificates, c)
		case "PRIVATE KEY":
			key, err = x509.ParsePKCS8PrivateKey(block.Bytes)
		case "EC PRIVATE KEY":
			key, err = x509.ParseECPrivateKey(block.Bytes)
		case "RSA PRIVATE KEY":
			key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
		case "ENCRYPTED PRIVATE KEY":
			err = errors.New("encrypted private keys are not supported: remove the passphrase")
		}
		if err != nil {
			return nil, nil, err
		}
	}
	return certificates, key, nil
}

// pair makes what TLS shows of a key and the certificates behind it.
func pair(key crypto.PrivateKey, chain []*x509.Certificate) (*tls.Certificate, error) {
	signer, ok := key.(crypto.Signer)
	if !ok || len(chain) == 0 {
		return nil, errors.New("a certificate or its private key is missing")
	}
	public, ok := signer.Public().(interface{ Equal(crypto.PublicKey) bool })
	if !ok || !public.Equal(chain[0].PublicKey) {
		return nil, fmt.Errorf("the private key does not match the certificate of %s", chain[0].Subject)
	}
	c := &tls.Certificate{PrivateKey: key, Leaf: chain[0]}
	for _, link := range chain {
		c.Certificate = append(c.Certificate, link.Raw)
	}
	return c, nil
}

package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"time"
)

// This file has the certificate with which the PostgreSQL server of "everpage primary" answers its clients.

const (
	serverName = "PostgreSQL server"
	serverLife = 90 * 24 * time.Hour
)

// IssueServer is IssueEndpoint for such a server.
func (s *Secrets) IssueServer(hosts []string, public crypto.PublicKey, now time.Time) (*x509.Certificate, error) {
	return s.issueForHosts(serverName, serverLife, hosts, public, now)
}

// NewServerKey returns a private key in PEM.
func NewServerKey() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	encoded, err := x509.MarshalPKCS8PrivateKey(key)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: encoded}), err
}

// RequestOf returns a certificate request for such a key.
func RequestOf(key []byte) ([]byte, error) {
	block, _ := pem.Decode(key)
	if block == nil {
		return nil, errors.New("the private key is not in PEM")
	}
	private, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	return x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, private)
}

// IsKeyOf reports whether a key belongs to a certificate. Both are in PEM.
func IsKeyOf(key, certificate []byte) bool {
	_, err := tls.X509KeyPair(certificate, key)
	return err == nil
}

// ServerCertificateIn returns the first certificate of a PEM file if it claims to be one of IssueServer, and otherwise nil.
func ServerCertificateIn(file []byte) *x509.Certificate {
	block, _ := pem.Decode(file)
	if block == nil {
		return nil
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil || !IssuedByCluster(c) || c.Subject.CommonName != serverName {
		return nil
	}
	return c
}

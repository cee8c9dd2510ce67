package main

import (
	"cmp"
	"crypto/tls"
	"errors"

	"everpage/cluster/pki"
	"everpage/cmd/internal/endpoint/sqlproxy"
	"everpage/wal/disk"
)

// certificates returns the function that chooses the certificate for each SQL client: the one that is now in the files
// of the flags, or else the node's, or else a self-signed one.
func (s *sqlFlags) certificates() (func(*tls.ClientHelloInfo) (*tls.Certificate, error), error) {
	if s.cert != "" {
		current, err := pki.Reloading(pki.Files{Certificate: s.cert, Key: cmp.Or(s.key, s.cert)}, loadKeyPair)
		if err != nil {
			return nil, err
		}
		return func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return current(), nil }, nil
	}
	if s.key != "" {
		return nil, errors.New("--tls-key requires --tls-cert")
	}
	selfSigned, err := sqlproxy.SelfSigned()
	if err != nil {
		return nil, err
	}
	return func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if s.node == nil {
			return &selfSigned, nil
		}
		ofNode, err := s.node.Certificate(hello)
		return cmp.Or(ofNode, &selfSigned), err
	}, nil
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

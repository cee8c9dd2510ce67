// Package pki issues and verifies the certificates that authenticate nodes and clients. It performs no network I/O.
package pki

import (
	"crypto/x509"
	"fmt"
	"slices"
)

// Role is a set of privileges. Package access has the table of what each role may call.
type Role string

// The roles. A certificate from the cluster's own authority carries one as its organizational unit.
const (
	Nobody Role = ""       // presented no certificate; may only redeem a join token
	Status Role = "status" // reads node and backup status, but no data or configuration
	Reader Role = "reader" // reads all data of all databases, password hashes included
	Admin  Role = "admin"  // reads and changes everything
	// Developer makes branches of the parents in its Sources, and reads them by SQL only.
	Developer Role = "developer"
	// Primary runs "everpage primary" for the one source in its Sources, whose data it reads. Only a token grants it.
	Primary Role = "primary"
	Node    Role = "node" // a member of the cluster
	// Owner is root or the node's account on the node's machine, which can read the data directory anyway.
	Owner Role = "owner"
	// Anybody is a client without TLS on a node that allows that. It may do everything except obtain credentials.
	Anybody Role = "anybody"
)

// ParseRole parses a role that can be granted to users.
func ParseRole(s string) (Role, error) {
	if r := Role(s); slices.Contains([]Role{Status, Developer, Reader, Admin}, r) {
		return r, nil
	}
	return Nobody, fmt.Errorf("invalid role %q: must be status, developer, reader or admin", s)
}

// Identity identifies the peer of a connection.
type Identity struct {
	Role Role
	Name string // of the node, of the certificate or of the account on this machine
	// Sources are the only sources that a limited certificate may see. Empty means all.
	Sources []string
	// ended tells why the connection must not go on; nil: it always may.
	ended func() error
	// shown is the certificate that proved the identity, if any.
	shown *x509.Certificate
	// token is the serial under which the token that proved it is listed, if any.
	token string
}

// OfToken returns the identity that a token proves. A certificate that is issued for it is revoked with the token.
func OfToken(role Role, name, source, serial string) Identity {
	return Identity{Role: role, Name: name, Sources: []string{source}, token: serial}
}

// Known returns an identity that was authenticated without a certificate.
func Known(role Role, name string) Identity { return Identity{Role: role, Name: name} }

// While returns an identity that is valid as long as check succeeds.
func While(role Role, name string, check func() error) Identity {
	return Identity{Role: role, Name: name, ended: check}
}

// Refused returns the identity of a peer whose credentials were rejected. Its Check returns why.
func Refused(why error) Identity { return Identity{ended: func() error { return why }} }

// Check fails once the certificate has expired or was revoked.
func (i Identity) Check() error {
	if i.ended == nil {
		return nil
	}
	return i.ended()
}

// Limited reports whether some sources may be hidden from the identity.
func (i Identity) Limited() bool { return len(i.Sources) > 0 }

// MaySee reports whether the identity may learn anything of a source, including that it exists.
func (i Identity) MaySee(source string) bool {
	return !i.Limited() || slices.Contains(i.Sources, source)
}

// MaxSources bounds the sources of a limited certificate, which is sent with each handshake.
const MaxSources = 100

// CheckLimit refuses a limit that no certificate can have.
func (i Identity) CheckLimit() error {
	switch {
	case i.Role == Developer && !i.Limited():
		return fmt.Errorf("a certificate with the role %s must name the sources or branches from which it may make branches", i.Role)
	case i.Role == Primary && len(i.Sources) != 1:
		return fmt.Errorf("a certificate with the role %s must name one source", i.Role)
	case i.Limited() && !slices.Contains([]Role{Status, Reader, Developer, Primary}, i.Role):
		return fmt.Errorf("a certificate with the role %s cannot be limited to sources; use the role reader or status", i.Role)
	case len(i.Sources) > MaxSources:
		return fmt.Errorf("a certificate can be limited to at most %d sources", MaxSources)
	}
	return nil
}

// String describes the identity for logs and errors.
func (i Identity) String() string {
	if i.Role == Nobody {
		return "a client without a certificate"
	}
	return fmt.Sprintf("%s (%s)", i.Name, i.Role)
}

// Package pki makes and checks the certificates by which nodes, administrators and readers know each other. It knows no network.
package pki

import (
	"crypto/x509"
	"fmt"
	"slices"
)

// Role is what somebody may do. Package access has the table of what each role may call.
type Role string

// The roles. A certificate of a cluster's own authority bears one as its organisational unit.
const (
	Nobody Role = ""       // who showed nothing: may use a token, and no more
	Status Role = "status" // sees how the nodes and the backup are, but no data and no configuration
	Reader Role = "reader" // reads all data of all databases, password hashes included
	Admin  Role = "admin"  // reads and changes everything
	// Developer makes branches of the parents in its Sources, and reads them by SQL only.
	Developer Role = "developer"
	Node      Role = "node" // is one of the nodes
	// Owner may read the data directory anyway: root and the node's account on its own machine.
	Owner Role = "owner"
	// Anybody connects without TLS to a node that takes that: may do everything but get certificates.
	Anybody Role = "anybody"
)

// ParseRole reads a role that people may have.
func ParseRole(s string) (Role, error) {
	if r := Role(s); slices.Contains([]Role{Status, Developer, Reader, Admin}, r) {
		return r, nil
	}
	return Nobody, fmt.Errorf("invalid role %q: must be status, developer, reader or admin", s)
}

// Identity is who is at the other end of a connection.
type Identity struct {
	Role Role
	Name string // of the node, of the certificate or of the account on this machine
	// Sources are the only sources that a limited certificate may see. Empty means all.
	Sources []string
	// ended tells why the connection must not go on; nil: it always may.
	ended func() error
	// shown is the certificate that proved the identity, if any.
	shown *x509.Certificate
}

// Known is somebody who was recognised without a certificate.
func Known(role Role, name string) Identity { return Identity{Role: role, Name: name} }

// While is somebody for as long as check does not fail.
func While(role Role, name string, check func() error) Identity {
	return Identity{Role: role, Name: name, ended: check}
}

// Refused is somebody who showed what does not count. Check tells why.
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
	case i.Limited() && i.Role != Status && i.Role != Reader && i.Role != Developer:
		return fmt.Errorf("a certificate with the role %s cannot be limited to sources; use the role reader or status", i.Role)
	case len(i.Sources) > MaxSources:
		return fmt.Errorf("a certificate can be limited to at most %d sources", MaxSources)
	}
	return nil
}

// String names somebody for logs and errors.
func (i Identity) String() string {
	if i.Role == Nobody {
		return "a client without a certificate"
	}
	return fmt.Sprintf("%s (%s)", i.Name, i.Role)
}

package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"everpage/cluster/pki"
)

// Door authenticates incoming connections. It is unrelated to the SQL endpoint.
type Door struct {
	// Own returns the node's credentials. Without them, the node accepts no TLS.
	Own func() *pki.Credentials
	// Plain reports whether connections without TLS are accepted. Such clients cannot be identified, and get the almost
	// unrestricted role pki.Anybody.
	Plain func() bool
	// Local maps local account names to their roles and sources. Root and the node's own account may do everything.
	Local map[string]pki.Identity
}

// ErrPlain indicates a connection without TLS to a node that requires it.
var ErrPlain = errors.New("this node requires TLS with a client certificate")

// tlsHandshake is the first byte of TLS. Neither HTTP/2 nor Raft's greeting begins with it.
const tlsHandshake = 0x16

// socketBuffer is how many bytes a node may send ahead on its Unix socket, as far as net.core.wmem_max allows. Linux lets a TCP connection's buffer grow by itself, but
// keeps a Unix socket's smaller than one answer of 32 pages.
const socketBuffer = 1 << 20

// Admit authenticates a client. The caller sets the connection's deadline, and closes it on error.
func (d *Door) Admit(raw net.Conn) (net.Conn, pki.Identity, error) {
	if u, ok := raw.(*net.UnixConn); ok {
		_ = u.SetWriteBuffer(socketBuffer) // else answers are only slower
		uid, err := account(u)
		return raw, d.local(uid), err
	}
	c, first, err := Peek(raw)
	if err != nil {
		return nil, pki.Identity{}, err
	}
	if first != tlsHandshake {
		check := func() error {
			if !d.Plain() {
				return fmt.Errorf("%s: %w", raw.RemoteAddr(), ErrPlain)
			}
			return nil
		}
		return c, pki.While(pki.Anybody, raw.RemoteAddr().String(), check), check()
	}
	own := d.Own()
	if own == nil {
		return nil, pki.Identity{}, fmt.Errorf("%s requested TLS, but this node runs without certificates", raw.RemoteAddr())
	}
	config := own.Server()
	config.NextProtos = []string{"h2"} // stock gRPC clients require ALPN; Dialer offers none, which is accepted as well
	t := tls.Server(c, config)
	if err := t.Handshake(); err != nil {
		return nil, pki.Identity{}, fmt.Errorf("%s: %w", raw.RemoteAddr(), err)
	}
	id, err := own.Peer(t.ConnectionState())
	if err != nil {
		// Who shows a certificate that doesn't count is told why by the answers to what it asks.
		id = pki.Refused(err)
	}
	return t, id, nil
}

func (d *Door) local(uid uint32) pki.Identity {
	name := accountName(uid)
	refused := fmt.Errorf("local account %s has no role: start the node with --local-roles %s=reader:SOURCE, or use a certificate", name, name)
	switch {
	case uid == 0 || uid == uint32(os.Geteuid()):
		return pki.Known(pki.Owner, name)
	case d.Own() == nil: // until there are certificates
		return pki.While(pki.Anybody, name, func() error {
			if d.Own() != nil {
				return refused
			}
			return nil
		})
	case d.Local[name].Role != pki.Nobody:
		return d.Local[name]
	}
	return pki.Refused(refused)
}

// Peek reads the first byte of a connection, and returns a connection that begins with it again.
func Peek(c net.Conn) (net.Conn, byte, error) {
	var first [1]byte
	if _, err := io.ReadFull(c, first[:]); err != nil {
		return nil, 0, err
	}
	return &begun{Conn: c, first: first[:]}, first[0], nil
}

// begun is a connection whose first bytes were read already.
type begun struct {
	net.Conn
	first []byte
}

// Read implements net.Conn.
func (c *begun) Read(p []byte) (int, error) {
	if len(c.first) > 0 {
		n := copy(p, c.first)
		c.first = c.first[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// Nodes restricts Raft's incoming and outgoing connections to nodes.
type Nodes struct {
	Door   *Door
	Dialer *Dialer
}

// Admit implements raft.Security.
func (n Nodes) Admit(raw net.Conn) (net.Conn, error) {
	c, who, err := n.Door.Admit(raw)
	if err == nil {
		err = who.Check()
	}
	if err == nil && who.Role != pki.Node && who.Role != pki.Anybody {
		err = fmt.Errorf("%s is authenticated as %s, which is not a node", raw.RemoteAddr(), who)
	}
	return &checked{c, who}, err
}

// checked is a connection that ends when its other end may not go on.
type checked struct {
	net.Conn
	who pki.Identity
}

// Read implements net.Conn.
func (c *checked) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err != nil {
		return n, err
	}
	if err := c.who.Check(); err != nil {
		return 0, err
	}
	return n, nil
}

// Dial implements raft.Security.
func (n Nodes) Dial(ctx context.Context, address string) (net.Conn, error) {
	return n.Dialer.Dial(ctx, address)
}

// ForShortRequests makes it cheaper for an idle process to answer a request on a connection that Peek has returned. It
// suits requests that are answered within microseconds, by the only goroutine that reads. Call it before another
// goroutine uses the connection.
func ForShortRequests(c net.Conn) {
	switch c := c.(type) {
	case *tls.Conn:
		ForShortRequests(c.NetConn())
	case *begun:
		ForShortRequests(c.Conn)
		c.Conn = direct(c.Conn)
	}
}

package link

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"everpage/cluster/pki"
	"everpage/wal/retry"
)

// Dialer connects to nodes.
type Dialer struct {
	// Own returns the credentials to present. It may be nil or return nil.
	Own func() *pki.Credentials
	// Obtain optionally acquires credentials if there are none. It is called again when they expire.
	Obtain func(context.Context) (*pki.Credentials, error)
	// Plain reports whether to connect to an address without TLS; nil means never.
	Plain func(address string) bool
	// Network carries the connections; nil means the operating system's.
	Network Network

	mu       retry.Mutex
	obtained *pki.Credentials
}

// Showing returns an Own function for fixed credentials.
func Showing(c *pki.Credentials) func() *pki.Credentials { return func() *pki.Credentials { return c } }

// ErrNoCertificate indicates that a certificate is required to reach a node on another machine.
var ErrNoCertificate = errors.New("a client certificate is required")

// Dial connects to the node at an address. Without credentials, it reaches a node on this machine through its Unix
// socket.
func (d *Dialer) Dial(ctx context.Context, address string) (net.Conn, error) {
	plain := d.Plain != nil && d.Plain(address)
	var own *pki.Credentials
	if d.Own != nil {
		own = d.Own()
	}
	var impostor string
	if own == nil && !plain {
		var c net.Conn
		if c, impostor = dialLocal(ctx, OrSystem(d.Network), address); c != nil {
			return c, nil
		}
	}
	c, err := OrSystem(d.Network).DialContext(ctx, "tcp", address)
	if err != nil || plain {
		return c, err
	}
	if own == nil {
		if own, err = d.obtain(ctx); err != nil {
			return nil, errors.Join(unknown(err, impostor), c.Close())
		}
	}
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	t := tls.Client(c, own.Client(host))
	if err := t.HandshakeContext(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return t, nil
}

// unknown says why there are no credentials, and what helps.
func unknown(err error, impostor string) error {
	if impostor != "" {
		return fmt.Errorf("the local node runs as %s, an account that is not trusted: run the command as %[1]s, "+
			"run the node as %s, or specify a certificate with --tls-cert", impostor, ServiceAccount)
	}
	return fmt.Errorf("%w: specify one with --tls-cert (\"everpage cert issue\" creates it), or use --insecure if the cluster runs without certificates", err)
}

func (d *Dialer) obtain(ctx context.Context) (*pki.Credentials, error) {
	if d.Obtain == nil {
		return nil, ErrNoCertificate
	}
	if err := d.mu.LockContext(ctx); err != nil {
		return nil, err
	}
	defer d.mu.Unlock()
	if d.obtained == nil || time.Until(d.obtained.Expires()) < time.Minute {
		got, err := d.Obtain(ctx)
		if err != nil {
			return nil, err
		}
		d.obtained = got
	}
	return d.obtained, nil
}

// DialLocal is [Dialer.DialLocal] on the operating system's network.
func DialLocal(ctx context.Context, address string) (net.Conn, error) {
	return new(Dialer).DialLocal(ctx, address)
}

// DialLocal connects to a node on this machine, and to no other. It presents no credentials.
func (d *Dialer) DialLocal(ctx context.Context, address string) (net.Conn, error) {
	if c, _ := dialLocal(ctx, OrSystem(d.Network), address); c != nil {
		return c, nil
	}
	return nil, fmt.Errorf("no trusted node is listening at %s on this machine", address)
}

// Reachable reports whether an address accepts connections.
func (d *Dialer) Reachable(ctx context.Context, address string) bool {
	c, err := OrSystem(d.Network).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	_ = c.Close() // nothing was sent
	return true
}

// Access holds connection settings in a form that can be saved for another process.
type Access struct {
	TLS      pki.Files `json:"tls,omitzero"`
	Insecure bool      `json:"insecure,omitempty"` // without TLS
}

// Dialer reads the certificates, if any are named. It reads them again for each connection.
func (a Access) Dialer() (*Dialer, error) {
	d := &Dialer{}
	if a.Insecure {
		d.Plain = func(string) bool { return true }
	}
	if a.TLS.Certificate == "" {
		return d, nil
	}
	own, err := pki.Reloading(a.TLS, pki.Load)
	d.Own = own
	return d, err
}

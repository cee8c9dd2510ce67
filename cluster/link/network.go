package link

import (
	"context"
	"net"
)

// Network makes connections and listeners. Wherever one can be given, nil means the operating system's.
//
// The network argument is "tcp", or "unix" for a local socket. Only a *net.UnixConn proves the account at its other end,
// so any other connection is authenticated like one from another machine. Dialing a local socket must not block. The
// error for an address at which nothing listens must match syscall.ECONNREFUSED.
type Network interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
	Listen(network, address string) (net.Listener, error)
}

// OrSystem returns n, or the operating system's network if n is nil.
func OrSystem(n Network) Network {
	if n == nil {
		return system{}
	}
	return n
}

// system is the operating system's network.
type system struct{}

// DialContext implements Network.
func (system) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}

// Listen implements Network.
func (system) Listen(network, address string) (net.Listener, error) {
	return net.Listen(network, address)
}

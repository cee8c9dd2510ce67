package fromstore

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"syscall"
)

// network is the link.Network of a temporary node. Its TCP addresses are only names: each stands for an abstract Unix
// socket, which leaves no file behind. It reaches no other host, so neither a primary nor another node.
//
// Connections are authenticated as on any node: by the account on the node's local socket, and by TLS on the others.
type network struct {
	host netip.Addr // a random loopback address, so that commands can run side by side
}

// No server uses these ports. That matters because another process tries TCP once the node's local socket is gone.
const (
	pagePort = 4 + iota
	raftPort
	gossipPort
)

func newNetwork() network {
	part := func() byte { return byte(1 + rand.IntN(254)) }
	return network{netip.AddrFrom4([4]byte{127, part(), part(), part()})}
}

func (n network) address(port uint16) string { return netip.AddrPortFrom(n.host, port).String() }

// socketFor names the socket that stands for a TCP address.
func socketFor(address string) string { return "@everpage/temporary/" + address }

// Listen implements link.Network.
func (n network) Listen(kind, address string) (net.Listener, error) {
	if kind == "unix" {
		return net.Listen(kind, address)
	}
	name, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", socketFor(address))
	if err != nil {
		return nil, err
	}
	return listener{l, net.TCPAddrFromAddrPort(name)}, nil
}

// DialContext implements link.Network.
func (n network) DialContext(ctx context.Context, kind, address string) (net.Conn, error) {
	socket := address
	if kind != "unix" {
		socket = socketFor(address)
	}
	if !strings.HasPrefix(socket, "@") || !strings.Contains(socket, "/"+n.host.String()+":") {
		return nil, fmt.Errorf("a temporary node does not connect to %s: %w", address, syscall.ECONNREFUSED)
	}
	return new(net.Dialer).DialContext(ctx, "unix", socket)
}

// listener poses as a TCP listener.
type listener struct {
	net.Listener
	address net.Addr
}

// Addr implements net.Listener.
func (l listener) Addr() net.Addr { return l.address }

// Accept hides the type of the connection, so that the node expects TLS.
func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return struct{ net.Conn }{c}, nil
}

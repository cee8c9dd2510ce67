package simnet

// This file has a host's power switch, its ports, and how it opens connections.

import (
	"context"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"
)

const (
	// dialLimit is how long Linux tries to open a connection.
	dialLimit = 127 * time.Second
	// firstEphemeral is the lowest port that a host picks by itself.
	firstEphemeral = 49152
)

// Host is one run of a machine.
type Host struct {
	network *Network
	ip      netip.Addr

	// The network's mutex guards the rest.
	off       bool
	suspended bool
	listeners map[uint16]*listener
	lastPort  uint16
}

func newHost(n *Network, ip netip.Addr) *Host {
	return &Host{network: n, ip: ip, listeners: map[uint16]*listener{}}
}

// PowerOff removes the host from the network for good. Its peers see only silence, until their connections time out or
// a new host at its address resets them. Its own goroutines get errors, so that they can end without delay.
func (h *Host) PowerOff() {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	if h.off {
		return
	}
	h.off = true
	delete(h.network.running, h.ip)
	h.network.propagate()
}

// Suspend makes a host silent in both directions, or reverts that. Its connections last as in a partition.
func (h *Host) Suspend(suspended bool) {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	h.suspended = suspended
	h.network.propagate()
}

// DialContext connects to an IP address and port. That takes a round trip, and waits while either route is blocked or
// no host runs there. Unix sockets always refuse.
func (h *Host) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if network == "unix" {
		socket := &net.UnixAddr{Net: network, Name: address}
		return nil, &net.OpError{Op: "dial", Net: network, Addr: socket, Err: connectError(syscall.ECONNREFUSED)}
	}
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	c, err := h.dial(ctx, to)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: net.TCPAddrFromAddrPort(to), Err: err}
	}
	return c, nil
}

func connectError(errno syscall.Errno) error { return os.NewSyscallError("connect", errno) }

func (h *Host) dial(ctx context.Context, to netip.AddrPort) (*conn, error) {
	n := h.network
	began := time.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	out := n.route(h.ip, to.Addr())
	in := n.route(to.Addr(), h.ip)
	for ctx.Err() == nil {
		if h.off && to.Addr() != h.ip {
			return nil, connectError(syscall.ENETUNREACH)
		}
		wait := dialLimit - time.Since(began)
		if wait <= 0 {
			return nil, connectError(syscall.ETIMEDOUT)
		}
		if server := h.reach(to.Addr()); server != nil && !in.blocked {
			untilAnswer := out.delay + in.delay - time.Since(began)
			if untilAnswer <= 0 {
				return h.connect(server, to.Port())
			}
			wait = min(wait, untilAnswer)
		}
		changed := n.changed
		n.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(wait):
		case <-ctx.Done():
		}
		n.mu.Lock()
	}
	return nil, ctx.Err()
}

// reach returns the host that gets what h sends to an IP address now, or nil. The caller holds the network's mutex.
func (h *Host) reach(ip netip.Addr) *Host {
	if ip == h.ip {
		return h
	}
	other := h.network.running[ip]
	if other == nil || h.off || h.suspended || other.suspended || h.network.route(h.ip, ip).blocked {
		return nil
	}
	return other
}

// connect makes both ends of a connection, and returns the client's. The caller holds the network's mutex.
func (h *Host) connect(server *Host, port uint16) (*conn, error) {
	l := server.listeners[port]
	if l == nil || len(l.backlog) == cap(l.backlog) {
		return nil, connectError(syscall.ECONNREFUSED)
	}
	dialed := newConn(h, h.freePort(), server)
	accepted := newConn(server, port, h)
	dialed.peer = accepted
	accepted.peer = dialed
	l.backlog <- accepted
	return dialed, nil
}

// freePort picks a port that has no listener. The caller holds the network's mutex.
func (h *Host) freePort() uint16 {
	for {
		h.lastPort = max(h.lastPort+1, firstEphemeral) // wraps around
		if h.listeners[h.lastPort] == nil {
			return h.lastPort
		}
	}
}

func (h *Host) address(port uint16) *net.TCPAddr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(h.ip, port))
}

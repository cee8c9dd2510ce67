package simnet

// This file has the ports at which a host accepts connections.

import (
	"net"
	"net/netip"
	"os"
	"syscall"

	"github.com/hashicorp/memberlist"
)

// queueLength limits both the connections and the packets that wait at a port.
const queueLength = 1024

type listener struct {
	host    *Host
	addr    net.Addr
	port    uint16                  // 0 for a Unix socket
	backlog chan net.Conn           // connections that have not been accepted yet
	packets chan *memberlist.Packet // nil unless the port is for gossip
	closed  chan struct{}
}

// Listen listens at a port of the host's IP address; 0 picks a free one. Listening on a Unix socket succeeds, but
// nothing ever connects to it.
func (h *Host) Listen(network, address string) (net.Listener, error) {
	if network == "unix" {
		return &listener{host: h, addr: &net.UnixAddr{Net: network, Name: address}, closed: make(chan struct{})}, nil
	}
	l, err := h.bind(address, nil)
	if err != nil {
		return nil, err
	}
	return l, nil
}

func (h *Host) bind(address string, packets chan *memberlist.Packet) (*listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	if at.Addr() != h.ip && !at.Addr().IsUnspecified() {
		return nil, bindError(at, syscall.EADDRNOTAVAIL)
	}
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	port := at.Port()
	if port == 0 {
		port = h.freePort()
	}
	if h.listeners[port] != nil {
		return nil, bindError(at, syscall.EADDRINUSE)
	}
	l := &listener{
		host:    h,
		addr:    h.address(port),
		port:    port,
		backlog: make(chan net.Conn, queueLength),
		packets: packets,
		closed:  make(chan struct{}),
	}
	h.listeners[port] = l
	return l, nil
}

func bindError(at netip.AddrPort, errno syscall.Errno) error {
	return &net.OpError{Op: "listen", Net: "tcp", Addr: net.TCPAddrFromAddrPort(at), Err: os.NewSyscallError("bind", errno)}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.addr }

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.closed:
		return nil, l.closedError("accept")
	}
}

// Close frees the port, and resets the connections that have not been accepted.
func (l *listener) Close() error {
	l.host.network.mu.Lock()
	defer l.host.network.mu.Unlock()
	select {
	case <-l.closed:
		return l.closedError("close")
	default:
	}
	close(l.closed)
	delete(l.host.listeners, l.port)
	for {
		select {
		case c := <-l.backlog:
			c.(*conn).closeWith(reset)
		default:
			return nil
		}
	}
}

func (l *listener) closedError(op string) error {
	return &net.OpError{Op: op, Net: l.addr.Network(), Addr: l.addr, Err: net.ErrClosed}
}

package simnet

// This file carries memberlist's packets and streams.

import (
	"bytes"
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// gossip is a port that takes packets as well as connections.
type gossip struct{ *listener }

// GossipTransport returns a transport for memberlist that listens at an address of the host.
func (h *Host) GossipTransport(address string) (memberlist.Transport, error) {
	l, err := h.bind(address, make(chan *memberlist.Packet, queueLength))
	if err != nil {
		return nil, err
	}
	return gossip{l}, nil
}

// FinalAdvertiseAddr implements memberlist.Transport. A host has only one address to advertise.
func (g gossip) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return g.host.ip.AsSlice(), int(g.port), nil
}

// WriteTo sends a packet. It is silently dropped if its route is blocked, or if nothing listens at the address.
func (g gossip) WriteTo(b []byte, address string) (time.Time, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return time.Time{}, &net.OpError{Op: "write", Net: "udp", Err: err}
	}
	n := g.host.network
	n.mu.Lock()
	defer n.mu.Unlock()
	receiver := g.host.reach(to.Addr())
	if receiver == nil {
		return time.Now(), nil
	}
	packet := &memberlist.Packet{Buf: bytes.Clone(b), From: g.addr}
	delay := n.route(g.host.ip, to.Addr()).delay
	if delay == 0 {
		receiver.receivePacket(to.Port(), packet)
		return time.Now(), nil
	}
	time.AfterFunc(delay, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if !receiver.off {
			receiver.receivePacket(to.Port(), packet)
		}
	})
	return time.Now(), nil
}

// receivePacket queues a packet if its port has room for it. The caller holds the network's mutex.
func (h *Host) receivePacket(port uint16, packet *memberlist.Packet) {
	l := h.listeners[port]
	if l == nil {
		return
	}
	packet.Timestamp = time.Now()
	select {
	case l.packets <- packet:
	default:
	}
}

// PacketCh implements memberlist.Transport.
func (g gossip) PacketCh() <-chan *memberlist.Packet { return g.packets }

// DialTimeout implements memberlist.Transport.
func (g gossip) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return g.host.DialContext(ctx, "tcp", address)
}

// StreamCh implements memberlist.Transport.
func (g gossip) StreamCh() <-chan net.Conn { return g.backlog }

// Shutdown implements memberlist.Transport.
func (g gossip) Shutdown() error { return g.Close() }

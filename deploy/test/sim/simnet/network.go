// Package simnet is a network in memory for tests that run in a testing/synctest bubble.
//
// A host is one run of a machine, from its boot until its power is cut. A route leads from one IP address to another,
// in that direction only, and can be blocked or delayed. No fault affects what a host sends to itself.
//
// Connections behave like TCP: bytes wait at the sender while their route is blocked, and arrive in order afterwards.
// Unlike TCP, they have unlimited buffers, and resume as soon as the route opens. Gossip packets behave like UDP.
//
// The package opens no sockets and runs no goroutines other than timers. One mutex guards a whole network. Nothing
// waits while holding it, because that would stop the bubble's clock.
package simnet

import (
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// Network connects hosts. Its methods panic if an IP address is malformed.
type Network struct {
	mu      sync.Mutex
	running map[netip.Addr]*Host
	routes  map[direction]*route
	conns   map[*conn]struct{} // the ends of connections between different hosts that can still send or receive
	changed chan struct{}      // closed and replaced when a route or a host changes
}

type direction struct{ from, to netip.Addr }

// route holds the faults of one direction.
type route struct {
	blocked bool
	delay   time.Duration
}

// New returns a network without hosts. Call it inside the bubble.
func New() *Network {
	return &Network{
		running: map[netip.Addr]*Host{},
		routes:  map[direction]*route{},
		conns:   map[*conn]struct{}{},
		changed: make(chan struct{}),
	}
}

// Host returns the host that runs at an IP address, and boots one if there is none.
func (n *Network) Host(ip string) *Host {
	addr := netip.MustParseAddr(ip)
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.running[addr] == nil {
		n.running[addr] = newHost(n, addr)
		n.propagate()
	}
	return n.running[addr]
}

// Block stops all traffic from one IP address to another. It outlasts reboots.
func (n *Network) Block(from, to string) {
	n.changeRoute(from, to, func(r *route) { r.blocked = true })
}

// Unblock undoes Block.
func (n *Network) Unblock(from, to string) {
	n.changeRoute(from, to, func(r *route) { r.blocked = false })
}

// Delay sets how long new traffic takes from one IP address to another.
func (n *Network) Delay(from, to string, d time.Duration) {
	n.changeRoute(from, to, func(r *route) { r.delay = d })
}

// Heal ends all blocks and delays. What is already delayed still arrives late.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range n.routes {
		*r = route{}
	}
	n.propagate()
}

// Reset breaks both ends of each connection between an IP address and another.
func (n *Network) Reset(ip string) {
	addr := netip.MustParseAddr(ip)
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if c.host.ip == addr || c.peer.host.ip == addr {
			c.fail(syscall.ECONNRESET)
		}
	}
}

func (n *Network) changeRoute(from, to string, change func(*route)) {
	if from == to {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	change(n.route(netip.MustParseAddr(from), netip.MustParseAddr(to)))
	n.propagate()
}

// route returns the route of a direction. The caller holds mu.
func (n *Network) route(from, to netip.Addr) *route {
	d := direction{from, to}
	if n.routes[d] == nil {
		n.routes[d] = &route{}
	}
	return n.routes[d]
}

// propagate applies a change of routes or hosts to connections and to waiting dials. The caller holds mu.
func (n *Network) propagate() {
	for c := range n.conns {
		c.networkChanged()
	}
	close(n.changed)
	n.changed = make(chan struct{})
}

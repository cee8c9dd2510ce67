package simnet

// This file does the kernel's part of a connection: it moves segments between the ends, and applies the network's
// faults. All its functions require the network's mutex.

import (
	"bytes"
	"syscall"
	"time"
)

// keepaliveLimit is how long a connection survives being cut. Go's default is 9 probes, 15 s apart, after 15 s.
const keepaliveLimit = 150 * time.Second

type segmentKind int

const (
	data   segmentKind = iota
	finish             // TCP's FIN
	reset              // TCP's RST
)

// segment is what one end has sent and the other has not received yet.
type segment struct {
	kind    segmentKind
	payload []byte
	due     time.Time
}

// reachesPeer reports whether segments get through now.
func (c *conn) reachesPeer() bool {
	return c.host == c.peer.host || (!c.route.blocked && c.host.isAwake() && c.peer.host.isAwake())
}

// send sends a segment. On a healthy route, it arrives at once and without an allocation.
func (c *conn) send(kind segmentKind, payload []byte) {
	if len(c.inTransit) == 0 && c.route.delay == 0 && c.reachesPeer() {
		c.peer.receive(kind, payload)
		return
	}
	c.inTransit = append(c.inTransit, segment{kind, bytes.Clone(payload), time.Now().Add(c.route.delay)})
	c.advance()
}

func (c *conn) receive(kind segmentKind, payload []byte) {
	switch {
	case c.failure != 0: // the peer has failed too, or will
	case kind == reset && c.finished:
		c.fail(syscall.EPIPE)
	case kind == reset:
		c.fail(syscall.ECONNRESET)
	case kind == finish:
		c.finished = true
	case c.closed:
		c.send(reset, nil)
	default:
		c.unread.Write(payload)
	}
	c.readable.Broadcast()
}

// advance does what is due, and sets the alarm for the rest.
func (c *conn) advance() {
	if passed(c.givesUp) {
		c.fail(syscall.ETIMEDOUT)
		c.peer.fail(syscall.ETIMEDOUT)
		return
	}
	c.transitAlarm.ringBy(c.givesUp)
	for len(c.inTransit) > 0 && c.reachesPeer() {
		s := c.inTransit[0]
		if !passed(s.due) {
			c.transitAlarm.ringBy(s.due)
			return
		}
		c.inTransit = c.inTransit[1:]
		c.peer.receive(s.kind, s.payload)
	}
}

// networkChanged reacts to a change of any route or host. There are four cases:
//
//   - This host is off, and what it has not delivered is lost.
//   - A new host answers at the peer's address. It does not know the connection, and resets it.
//   - Both directions work, so keepalives succeed.
//   - The connection is cut in at least one direction, and fails if that lasts.
func (c *conn) networkChanged() {
	answering := c.host.reach(c.peer.host.ip)
	if c.peer.route.blocked {
		answering = nil
	}
	switch {
	case c.host.off:
		c.fail(syscall.ENETDOWN)
	case answering != nil && answering != c.peer.host:
		c.fail(syscall.ECONNRESET)
	case answering != nil:
		c.givesUp = time.Time{}
	case c.givesUp.IsZero():
		c.givesUp = time.Now().Add(keepaliveLimit)
	}
	c.advance()
}

// closeWith closes this end, and sends its last segment.
func (c *conn) closeWith(last segmentKind) {
	c.closed = true
	c.readable.Broadcast()
	if c.peer.closed {
		c.forget()
		c.peer.forget()
	} else if c.failure == 0 {
		c.send(last, nil)
	}
}

// fail breaks this end without telling the peer.
func (c *conn) fail(errno syscall.Errno) {
	if c.failure == 0 {
		c.failure = errno
	}
	c.forget()
	c.readable.Broadcast()
}

// forget removes an end that will not send or receive again from the network.
func (c *conn) forget() {
	c.inTransit = nil
	c.givesUp = time.Time{}
	delete(c.host.network.conns, c)
}

func (h *Host) isAwake() bool { return !h.off && !h.suspended }

package members

import (
	"errors"
	"net"
	"time"

	"github.com/hashicorp/memberlist"
)

// Silent is an OpenTransport for a node that never has peers. It opens no socket, and reaches nobody.
func Silent(string) (memberlist.Transport, error) { return silent{}, nil }

type silent struct{}

var errSilent = errors.New("this node does not gossip")

// FinalAdvertiseAddr implements memberlist.Transport.
func (silent) FinalAdvertiseAddr(_ string, port int) (net.IP, int, error) {
	return net.IPv4(127, 0, 0, 1), port, nil
}

// WriteTo implements memberlist.Transport.
func (silent) WriteTo([]byte, string) (time.Time, error) { return time.Time{}, errSilent }

// DialTimeout implements memberlist.Transport.
func (silent) DialTimeout(string, time.Duration) (net.Conn, error) { return nil, errSilent }

// PacketCh implements memberlist.Transport.
func (silent) PacketCh() <-chan *memberlist.Packet { return nil }

// StreamCh implements memberlist.Transport.
func (silent) StreamCh() <-chan net.Conn { return nil }

// Shutdown implements memberlist.Transport.
func (silent) Shutdown() error { return nil }

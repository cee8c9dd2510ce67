//go:build !linux

package socket

import (
	"context"
	"errors"
	"net"
)

// Dial fails: only Linux can connect to a socket without following a symbolic link in its place.
func Dial(context.Context, string) (net.Conn, error) {
	return nil, errors.New("connecting to a clone requires Linux")
}

// DialerAs connects to Unix sockets as the account with this ID.
type DialerAs int

// DialContext fails: only on Linux can one thread be another account.
func (DialerAs) DialContext(context.Context, string, string) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}

package stream

import (
	"context"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file decides which network carries the connections to servers. Every connection is made by a Connector.

// Network dials servers. A *net.Dialer is one. Host names are resolved before it is called.
type Network interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// Connector connects to servers. Its zero value uses the operating system's network, with TCP keepalives.
type Connector struct {
	// Network, if set, carries all connections, including cancel requests. It must detect dead peers itself.
	Network Network
	// Filter, if set, is asked about each server that a Receiver connects to, and wherever ConnectOne chooses a host.
	Filter Filter
}

// dialFunc returns the function with which the driver dials.
func (via Connector) dialFunc() pgconn.DialFunc {
	if via.Network != nil {
		return via.Network.DialContext
	}
	// The kernel finds a dead peer where the protocol is silent for long, as while a base backup waits for its checkpoint.
	dialer := &net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 10 * time.Second, Count: 4}}
	return dialer.DialContext
}

// Connect is [Connector.Connect] on the operating system's network.
func Connect(ctx context.Context, conninfo string, mode Mode, applicationName string) (*Conn, error) {
	return Connector{}.Connect(ctx, conninfo, mode, applicationName)
}

package stream

import (
	"context"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/wal/pg"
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

// ConnectOne is [Connector.ConnectOne] on the operating system's network.
func ConnectOne(ctx context.Context, conninfo string, mode Mode, applicationName string, l ServerIdentity) (*Conn, error) {
	return Connector{}.ConnectOne(ctx, conninfo, mode, applicationName, l)
}

// ReadActivity is [Connector.ReadActivity] on the operating system's network.
func ReadActivity(ctx context.Context, conninfo string, id ServerIdentity) (Activity, error) {
	return Connector{}.ReadActivity(ctx, conninfo, id)
}

// SynchronousNames is [Connector.SynchronousNames] on the operating system's network.
func SynchronousNames(ctx context.Context, conninfo string, line ServerIdentity) (string, error) {
	return Connector{}.SynchronousNames(ctx, conninfo, line)
}

// StandbyBackupEnd is [Connector.StandbyBackupEnd] on the operating system's network.
func StandbyBackupEnd(ctx context.Context, conninfo, applicationName string, b BackupStart) (pg.LSN, error) {
	return Connector{}.StandbyBackupEnd(ctx, conninfo, applicationName, b)
}

package stream

import (
	"context"
	"errors"
	"fmt"

	"everpage/wal"
)

// This file lets a caller choose among the servers of one database system, which only their timeline histories tell
// apart.

// ErrNotFollowed indicates that a Filter has rejected a server.
var ErrNotFollowed = errors.New("the server is not followed")

// Candidate is a server that a connection string leads to.
type Candidate struct {
	Address string // as in Conn.Address
	Server  Server // a Filter can rely only on SystemID, Timeline and InRecovery
	// History is that of the server's timeline. It is nil over an SQL connection, which cannot read it.
	History *wal.History
	// LocalCommits is set by Examine if synchronous_commit does not wait for standbys.
	LocalCommits bool
}

// Filter rejects servers that must not be taken for the primary.
type Filter interface {
	// Admit returns an error that wraps ErrNotFollowed, or nil. It may be called concurrently.
	Admit(context.Context, Candidate) error
}

// Examine describes the server of a replication connection.
func Examine(ctx context.Context, c *Conn) (Candidate, error) {
	server, err := Identify(ctx, c)
	if err != nil {
		return Candidate{}, err
	}
	history, err := TimelineHistory(ctx, c, server.Timeline)
	if err != nil {
		return Candidate{}, err
	}
	level, err := c.show(ctx, "synchronous_commit")
	if err != nil {
		return Candidate{}, err
	}
	return Candidate{Address: c.address, Server: server, History: &history, LocalCommits: level == "off" || level == "local"}, nil
}

// Host is one of the hosts of a connection string.
type Host struct {
	Address  string // as in Conn.Address
	Conninfo string // leads to this host only
}

// Hosts splits a connection string by host, in its order.
func Hosts(conninfo string) ([]Host, error) {
	cfg, err := parseConninfo(conninfo, Replication, "everpage")
	if err != nil {
		return nil, err
	}
	if hosts(cfg) == 1 {
		return []Host{{Address: addresses(cfg)[0], Conninfo: conninfo}}, nil
	}
	var list []Host
	for _, address := range addresses(cfg) {
		one, _, err := AtAddress(conninfo, address)
		if err != nil {
			return nil, fmt.Errorf("host %s: %w", address, err)
		}
		list = append(list, Host{Address: address, Conninfo: one})
	}
	return list, nil
}

// Answered reports whether an error was sent by a server, which is therefore running.
func Answered(err error) bool { return sqlState(err) != "" }

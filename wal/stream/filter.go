package stream

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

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
	// Streams reports whether WAL is being received from a host, whose server has therefore been admitted.
	Streams(address string) bool
	// Silent reports whether a host should be tried last, because it has failed to respond in time.
	Silent(address string) bool
}

// deferSilent moves silent hosts to the end of a configuration, since each would delay a connection by the whole timeout.
func deferSilent(cfg *pgconn.Config, filter Filter) {
	first := &pgconn.FallbackConfig{Host: cfg.Host, Port: cfg.Port, TLSConfig: cfg.TLSConfig}
	isSilent := map[string]bool{} // asked once, so that the attempts with and without TLS keep their order
	for _, address := range addresses(cfg) {
		isSilent[address] = filter.Silent(address)
	}
	var order, silent []*pgconn.FallbackConfig
	for _, attempt := range append([]*pgconn.FallbackConfig{first}, cfg.Fallbacks...) {
		if isSilent[net.JoinHostPort(attempt.Host, strconv.Itoa(int(attempt.Port)))] {
			silent = append(silent, attempt)
		} else {
			order = append(order, attempt)
		}
	}
	order = append(order, silent...)
	cfg.Host, cfg.Port, cfg.TLSConfig = order[0].Host, order[0].Port, order[0].TLSConfig
	cfg.Fallbacks = order[1:]
}

// AdmitHost asks the Filter about the server behind an SQL connection to one of conninfo's hosts. Several servers can
// have the same timeline number, so that takes a replication connection, unless the host is streaming.
func (via Connector) AdmitHost(ctx context.Context, conninfo, address string, l ServerIdentity) error {
	if via.Filter == nil || via.Filter.Streams(address) {
		return nil
	}
	one, _, err := AtAddress(conninfo, address)
	if err != nil {
		return err
	}
	c, err := via.Connect(ctx, one, Replication, "everpage probe")
	if err != nil {
		return err
	}
	defer c.Close()
	_, err = via.validate(ctx, c, l)
	return err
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

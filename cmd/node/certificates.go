package node

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/keys"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

// keysDir is below Config.Data.
const keysDir = "keys"

// openKeys finds the node's secrets: those that it has, those of a new cluster, or those of the cluster that it joins.
func (n *node) openKeys(ctx context.Context) (err error) {
	cfg := &n.cfg
	if n.keys, err = keys.Open(n.path(keysDir), cfg.Node, cfg.Logger); err != nil {
		return err
	}
	member, others, err := cluster.Kept(n.path(clusterDir))
	if err != nil {
		return err
	}
	switch {
	case n.keys.Version() > 0, cfg.Insecure:
	case !member && len(cfg.Join) > 0:
		err = n.receiveKeys(ctx, cfg.Join, true)
	case len(others) > 0: // made by a release without certificates
		err = n.receiveKeys(ctx, others, false)
	default:
		if cfg.Recover {
			cfg.Logger.Warn("the recovered cluster has a new certificate authority; " +
				"issue new certificates for remote clients with everpage cert issue")
		}
		err = n.keys.Make(cfg.Cluster)
	}
	if err != nil {
		return err
	}
	if err := n.loadOutside(); err != nil {
		return &ConfigError{err}
	}
	if n.keys.Version() == 0 && !cfg.Insecure {
		return cfg.onlyLoopback()
	}
	return nil
}

// loadOutside reads the certificates of an organisation, if any are named.
func (n *node) loadOutside() error {
	if n.cfg.TLS == (pki.Files{}) || n.keys.Own() == nil {
		return nil
	}
	return n.keys.Own().Outside(n.cfg.TLS, n.cfg.TLSRoles)
}

const outsideEvery = time.Minute

// watchOutside reads them again, since whoever renews them does not tell the node. While they can't be read those count that it has.
func (n *node) watchOutside(ctx context.Context) error {
	for retry.Sleep(ctx, outsideEvery) == nil {
		n.duties.Report(duty.Node, "reloading the certificates of --tls-cert", n.loadOutside())
	}
	return ctx.Err()
}

const (
	keysWait  = time.Minute
	keysRetry = 200 * time.Millisecond
)

// receiveKeys asks members for the cluster's secrets: by a token, or by the sockets of this machine. Without a token
// there may be none to get, as in a cluster of an older release. A newcomer waits for members that don't answer yet.
func (n *node) receiveKeys(ctx context.Context, members []string, newcomer bool) error {
	ctx, cancel := context.WithTimeout(ctx, keysWait)
	defer cancel()
	dialer, secret, by := &link.Dialer{Network: n.cfg.Network}, "", rand.Text()
	if n.cfg.TokenFile != "" {
		token, err := readToken(n.cfg.TokenFile)
		if err != nil {
			return &ConfigError{fmt.Errorf("--token-file: %w", err)}
		}
		secret, dialer.Own = token.Secret, link.Showing(pki.Pinned(token.Authority))
	}
	for answered := 0; ; {
		var errs []error
		silent := 0
		for _, address := range members {
			s, err := peer.NewcomersSecrets(ctx, dialer, address, secret, by)
			if err == nil {
				return n.keys.Take(s)
			}
			if pageapi.CodeOf(err) == pageapi.Unavailable && !dialer.Reachable(ctx, address) {
				silent++
			}
			errs = append(errs, err)
		}
		if silent < len(members) && secret != "" {
			return fmt.Errorf("could not obtain a certificate from any member with the join token: %w", errors.Join(errs...))
		}
		if silent < len(members) {
			answered++ // a member that just starts listens at its port before it has a socket
		}
		if secret == "" && (answered > 2 || !newcomer) {
			n.cfg.Logger.Debug("no member on this machine can issue a certificate", "reason", errors.Join(errs...))
			return nil
		}
		if retry.Sleep(ctx, keysRetry) != nil {
			return fmt.Errorf("could not reach a member that can issue a certificate to this node: %w", errors.Join(errs...))
		}
	}
}

// readToken reads a token from a file, or from standard input for "-".
func readToken(file string) (pki.Token, error) {
	read := func() ([]byte, error) { return disk.ReadInput(file) }
	if file == "-" {
		read = func() ([]byte, error) { return io.ReadAll(io.LimitReader(os.Stdin, 4096)) }
	}
	b, err := read()
	if err != nil {
		return pki.Token{}, err
	}
	return pki.ParseToken(string(b))
}

// onlyLoopback refuses to listen where other machines could come in, while nothing tells who they are.
func (c *Config) onlyLoopback() error {
	for flag, address := range map[string]string{"listen": c.Listen, "raft": c.Raft, "gossip": c.Gossip} {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return &ConfigError{fmt.Errorf("--%s %s: %w", flag, address, err)}
		}
		if ip := net.ParseIP(host); host != "localhost" && (ip == nil || !ip.IsLoopback()) {
			return &ConfigError{fmt.Errorf("--%s %s is reachable from other machines, but this node has no certificate.\n"+
				"Run \"everpage node token\" on a member's machine, and start this node with --token-file.\n"+
				"If the cluster has no certificates yet, start all nodes with --insecure, "+
				`and run "everpage cert init" on one of their machines`, flag, address)}
		}
	}
	return nil
}

// listenLocal lets accounts of this machine in without a certificate, by the addresses that they may know the node by.
func (n *node) listenLocal() []net.Listener {
	host, port, err := net.SplitHostPort(n.cfg.Listen)
	if err != nil {
		return nil // it is the address of a listener
	}
	addresses := []string{n.cfg.Listen}
	if ip := net.ParseIP(host); ip == nil || !ip.IsLoopback() { // else others may be on the same port of other addresses
		for _, host := range []string{n.cfg.reach(host), "127.0.0.1"} {
			if a := net.JoinHostPort(host, port); !slices.Contains(addresses, a) {
				addresses = append(addresses, a)
			}
		}
	}
	list, err := link.ListenLocal(n.cfg.Network, addresses...)
	if err != nil {
		n.cfg.Logger.Warn("another process holds this node's local socket; commands on this machine may need a certificate", "error", err)
	}
	return list
}

// plain tells whether connections without TLS are taken.
func (n *node) plain() bool {
	c := n.joined.Load()
	if c == nil || c.State().ID == "" {
		return n.keys.Version() == 0
	}
	return !c.State().Security.Required
}

// plainAt tells whether a node is reached without TLS: it has no certificate yet.
func (n *node) plainAt(address string) bool {
	if n.keys.Version() == 0 {
		return true
	}
	c := n.joined.Load()
	if c == nil {
		return false
	}
	s := c.State()
	if s.ID == "" || s.Security.Required {
		return false
	}
	for _, x := range s.Nodes {
		if x.PageAddress == address || x.RaftAddress == address {
			return x.Secrets == 0
		}
	}
	return false
}

// agreeKeys has a cluster of one node know its secrets: one that a release without certificates made, or whose secrets
// were lost. If there are several nodes, they get them from each other.
func (n *node) agreeKeys(ctx context.Context) error {
	s := n.cluster.State()
	if n.keys.Version() == 0 || len(s.Nodes) != 1 || n.keys.Digest() == s.Security.Digest {
		return nil
	}
	if known, err := n.keys.TakeNext(s.Security.Digest); known || err != nil {
		return err
	}
	if pki.IsSealed(s.Follow.Conninfo) {
		n.cfg.Logger.Error("cannot decrypt the primary's password because the key is lost; run everpage attach again")
	}
	next := *n.keys.Secrets()
	next.Version = s.Security.Secrets + 1
	if err := n.keys.Change(ctx, n.cluster, &next); err != nil {
		return err
	}
	_, err := n.cluster.Propose(ctx, &command.RequireTLS{Required: true})
	return err
}

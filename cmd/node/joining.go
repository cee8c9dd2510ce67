package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strconv"

	"everpage/cluster"
	"everpage/cluster/raft"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/recovery"
)

// The ports of the services between nodes.
const (
	raftPort   = 5431
	gossipPort = 5481
)

// addresses fills in where the services between nodes listen: beside the page service, on their own ports.
func (c *Config) addresses() error {
	host, _, err := net.SplitHostPort(c.Listen)
	if err != nil {
		return fmt.Errorf("--listen %s: %w", c.Listen, err)
	}
	for _, a := range []struct {
		flag    string
		address *string
		port    int
	}{{"raft", &c.Raft, raftPort}, {"gossip", &c.Gossip, gossipPort}} {
		if *a.address == "" {
			*a.address = net.JoinHostPort(host, strconv.Itoa(a.port))
		}
		h, port, err := net.SplitHostPort(*a.address)
		if err != nil {
			return fmt.Errorf("--%s %s: %w", a.flag, *a.address, err)
		}
		if c.Advertise == "" { // where they listen is what the others are told
			h = c.reach(h)
		}
		*a.address = net.JoinHostPort(h, port)
	}
	return nil
}

// reach is the host at which others reach what listens on a host: where that is every interface, the first one that is not the loopback.
func (c *Config) reach(host string) string {
	if c.Advertise != "" {
		return c.Advertise
	}
	if ip := net.ParseIP(host); host != "" && (ip == nil || !ip.IsUnspecified()) {
		return host
	}
	list, err := net.InterfaceAddrs()
	if err != nil {
		list = nil
	}
	for _, a := range list {
		if n, ok := a.(*net.IPNet); ok && !n.IP.IsLoopback() && !n.IP.IsLinkLocalUnicast() {
			return n.IP.String()
		}
	}
	return "127.0.0.1"
}

// refuseSecondCluster fails if the node would found a cluster beside the running owner of its object store. It must
// precede openKeys: with the keys of a new cluster, the node could no longer join.
func (n *node) refuseSecondCluster(ctx context.Context) error {
	if n.backend == nil || n.cfg.Recover || len(n.cfg.Join) > 0 {
		return nil
	}
	member, _, err := cluster.Kept(n.path(clusterDir))
	if err != nil || member || recovery.Half(n.cfg.Data) {
		return err
	}
	return n.backend.RefuseLiveOwner(ctx)
}

// join makes this node a member of its cluster.
func (n *node) join(ctx context.Context, security raft.Security) (*cluster.Cluster, error) {
	host, port, err := net.SplitHostPort(n.cfg.Listen)
	if err != nil {
		return nil, err
	}
	c, err := cluster.Start(ctx, cluster.Config{
		Dir: filepath.Join(n.cfg.Data, clusterDir), Name: n.cfg.Node, Cluster: n.cfg.Cluster, Zone: n.cfg.Zone, Version: Version(),
		Page: net.JoinHostPort(n.cfg.reach(host), port), Raft: n.cfg.Raft, Gossip: n.cfg.Gossip,
		Advertise: n.cfg.Advertise, Join: n.cfg.Join, Key: n.cfg.GossipKey,
		Shards: n.cfg.Shards, SegmentBlocks: n.cfg.SegmentBlocks, Replicas: n.cfg.Replicas, Peers: n.peers, Logger: n.cfg.Logger,
		Secrets: n.keys, Security: security, Report: n.duties.For(duty.Node),
		Network: n.cfg.Network, GossipTransport: n.cfg.GossipTransport,
	})
	if err != nil {
		return nil, err
	}
	if s := c.State(); s.Shards != 0 {
		n.cfg.Shards, n.cfg.SegmentBlocks = s.Shards, s.SegmentBlocks
	}
	return c, nil
}

// watchLog reports what this node cannot apply of the Raft log. That ends nothing: reads go on. It stops the
// node once that is excluded from the cluster.
func (n *node) watchLog(ctx context.Context) error {
	failed, skipped := n.cluster.Failed(), uint64(0)
	for {
		_, changed := n.cluster.Watch()
		if now := n.cluster.Skipped(); now.Commands != skipped {
			skipped = now.Commands
			n.cfg.Logger.Error("a command in the cluster's Raft log cannot be applied; all nodes skip it", "reason", now.Last)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-n.cluster.Excluded():
			reason := n.cluster.Exclusion()
			if !errors.Is(reason, cluster.ErrRemoved) {
				return reason
			}
			n.cfg.Logger.Warn("shutting down", "reason", reason)
			return context.Canceled // an orderly exit, which a service manager does not answer with a restart
		case <-failed:
			n.duties.Report(duty.Node, "applying the cluster's Raft log", duty.WithRemedy(n.cluster.Err(), "upgrade this node; until then it serves reads from its last known state"))
			failed = nil
		case <-changed:
		}
	}
}

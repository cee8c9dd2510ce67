package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cmd/node/keys"
	"everpage/cmd/node/metrics"
	"everpage/cmd/node/objectstore"
	"everpage/cmd/node/peer"
	"everpage/cmd/node/recovery"
	"everpage/cmd/node/rpc"
	"everpage/wal/disk"
)

// node has what all sources of a running node share.
type node struct {
	cfg     Config
	backend *objectstore.Backend // of the default source; nil: there is no object store
	keys    *keys.Keys
	door    *link.Door
	peers   *peer.Peers
	cluster *cluster.Cluster
	joined  atomic.Pointer[cluster.Cluster] // cluster, for those who connect while it starts
	server  *rpc.Server
	reads   *metrics.Reads
	shared  shared
}

// Run runs a node until ctx ends or it can't go on. beside, where set, runs from when the node answers until it ends.
func Run(ctx context.Context, cfg Config, beside func(context.Context, Running) error) (err error) {
	started := time.Now()
	if err := cfg.complete(); err != nil {
		return err
	}
	if err := makeData(cfg.Data); err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	lock, err := lockData(cfg.Data)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := refuseOld(cfg.Data); err != nil {
		return err
	}
	n := &node{cfg: cfg, reads: metrics.NewReads()}
	if err := n.openKeys(ctx); err != nil {
		return err
	}
	n.door = &link.Door{Own: n.keys.Own, Plain: n.plain, Local: cfg.LocalRoles}
	dialer := &link.Dialer{Own: n.keys.Own, Plain: n.plainAt}
	n.peers = peer.New(dialer)
	if n.backend, err = n.openBackend(ctx, fsm.SourceInfo{}); err != nil {
		return err
	}
	recovering, root, err := n.recovery(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.peers.Close()) }()
	// A new node is refused before it creates or joins a cluster. A member's state says whether the store is in use.
	_, err = os.Stat(n.path(clusterDir))
	member := err == nil && root == nil
	if !member {
		if err := n.admitObjects(ctx, root != nil, len(cfg.Join) > 0); err != nil {
			return err
		}
	}
	listener, err := net.Listen("tcp", cfg.Listen)
	if err != nil {
		return fmt.Errorf("page service: %w", err)
	}
	n.cfg.Listen = listener.Addr().String()
	listeners := append(n.listenLocal(), listener)
	defer func() {
		for _, l := range listeners {
			_ = l.Close() // whoever serves has closed it before
		}
	}()
	if n.cluster, err = n.join(ctx, link.Nodes{Door: n.door, Dialer: dialer}); err != nil {
		return err
	}
	n.joined.Store(n.cluster)
	defer func() { err = errors.Join(err, n.cluster.Close()) }()
	if member {
		if err := n.admitObjects(ctx, false, true); err != nil {
			return err
		}
	}
	if err := n.agreeKeys(ctx); err != nil {
		return fmt.Errorf("could not create the cluster's certificates: %w", err)
	}
	home, err := n.openSource("", n.backend)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, home.store.Close()) }()
	if root != nil {
		recovering.Cluster, recovering.Store, recovering.Registry = n.cluster, home.store, home.registry
		if err := recovering.From(ctx, root); err != nil {
			return err
		}
	}
	return n.run(ctx, home, listeners, started, beside)
}

// openBackend opens a source's place in the object store; nil if the node has no object store.
func (n *node) openBackend(ctx context.Context, source fsm.SourceInfo) (*objectstore.Backend, error) {
	if n.cfg.Store == "" {
		return nil, nil
	}
	backedUp := func() bool {
		c := n.joined.Load()
		return c != nil && len(c.State().View(source.ID).Manifests) > 0
	}
	return objectstore.OpenBackend(ctx, objectstore.BackendOptions{
		URL: objectstore.SourceURL(n.cfg.Store, source), Keys: n.cfg.StoreKeys, Data: n.sourceDir(source), BackedUp: backedUp, Log: n.sourceLog(source),
	})
}

// admitObjects tests the object store before it is trusted.
func (n *node) admitObjects(ctx context.Context, recovering, clusterExists bool) error {
	switch {
	case n.backend == nil:
		return nil
	case recovering:
		return n.backend.Admit(ctx, objectstore.Recovering)
	case clusterExists:
		return n.backend.Admit(ctx, objectstore.Member)
	}
	return n.backend.Admit(ctx, objectstore.NewCluster)
}

// recovery reads what the data directory is to be made of, before anything of it is opened; root is nil where it is whole.
func (n *node) recovery(ctx context.Context) (r *recovery.Recovery, root *backup.Root, err error) {
	switch {
	case !n.cfg.Recover && recovery.Half(n.cfg.Data):
		return nil, nil, fmt.Errorf("the recovery of %s is incomplete; start the node with --recover again", n.cfg.Data)
	case !n.cfg.Recover:
		return nil, nil, nil
	case n.backend == nil:
		return nil, nil, &ConfigError{errors.New("--recover requires --store: specify the object store to recover from")}
	}
	r = &recovery.Recovery{
		Data: n.cfg.Data, ClusterDir: n.path(clusterDir), Spool: n.path(spoolDir), SpoolReserve: n.cfg.spoolReserve(), Pack: n.path(packDir),
		Objects: n.backend.Objects, Node: n.cfg.Node, Log: n.cfg.Logger,
	}
	if root, err = r.Root(ctx); root != nil {
		n.cfg.Shards, n.cfg.SegmentBlocks, n.cfg.Cluster = root.Shards, root.SegmentBlocks, root.Cluster
		r.ClusterName = root.Cluster
	}
	return r, root, err
}

func (n *node) path(name string) string { return filepath.Join(n.cfg.Data, name) }

// run runs the node with its default source, home, and its other sources, until ctx ends or a part of it cannot go on.
func (n *node) run(ctx context.Context, home *source, listeners []net.Listener, started time.Time, beside func(context.Context, Running) error) error {
	cfg := &n.cfg
	n.server = rpc.NewServer(n.cluster, n.door, cfg.Logger)
	if err := home.assemble(started); err != nil {
		return err
	}
	n.server.Add(home.services)
	parts := append(home.parts, n.watchOutside, n.watchLog,
		func(ctx context.Context) error { return n.hostSources(ctx, started) },
		func(ctx context.Context) error { return n.server.Serve(ctx, listeners) },
		func(ctx context.Context) error { return n.keys.Run(ctx, n.cluster, n.peers) })
	if cfg.HTTP != "" {
		l, err := net.Listen("tcp", cfg.HTTP)
		if err != nil {
			return fmt.Errorf("metrics service: %w", err)
		}
		watched := metrics.Options{Home: home.services, Reads: n.reads, Profiles: cfg.Profiles}
		parts = append(parts, func(ctx context.Context) error { return metrics.Serve(ctx, l, watched) })
	}
	if beside != nil {
		parts = append(parts, func(ctx context.Context) error { return beside(ctx, Running{home.services, n.keys.Own}) })
	}
	cfg.Logger.Info("node is up", "node", cfg.Node, "cluster", cfg.Cluster, "listen", cfg.Listen, "data", cfg.Data)
	return runAll(ctx, parts)
}

// makeData makes the data directory and those above it, and fsyncs what names them: all that is acknowledged lies in it.
func makeData(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	parent := filepath.Dir(dir)
	if err := makeData(parent); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return disk.Sync(parent)
}

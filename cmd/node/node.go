package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/keys"
	"everpage/cmd/node/internal/metrics"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/reconcile"
	"everpage/cmd/node/internal/recovery"
	"everpage/cmd/node/internal/rpc"
	"everpage/wal/disk"
)

// node has what all sources of a running node share.
type node struct {
	cfg     Config
	backend *objectstore.Backend // of the default source; nil: there is no object store
	keys    *keys.Keys
	door    *link.Door
	dialer  *link.Dialer // connects to nodes, including this one
	peers   *peer.Peers
	cluster *cluster.Cluster
	joined  atomic.Pointer[cluster.Cluster] // cluster, for those who connect while it starts
	server  *rpc.Server
	reads   *metrics.Reads
	shared  shared
	leftOut []string      // see Recovered.Others
	root    *backup.Root  // see Recovered.Root
	task    recovery.Task // of a temporary node
	judging chan struct{} // see accidents.Options.Turn
	duties  duty.Board    // of the default source, and of the node as a whole
}

// Run runs a node until ctx is canceled or a fatal error occurs. It creates cfg.Data if necessary, and locks it. An
// invalid configuration results in a [*ConfigError]. An unrecoverable failure of the page store exits the process.
//
// If beside is not nil, it runs in its own goroutine once the node is listening, and must return when its context ends.
// If it returns an error, the node stops. It runs again if the node starts over; see [Restarting].
func Run(ctx context.Context, cfg Config, beside func(context.Context, Running) error) error {
	for {
		if err := runOnce(ctx, cfg, beside); !startsOver(err) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

func runOnce(ctx context.Context, cfg Config, beside func(context.Context, Running) error) (err error) {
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
	n := &node{cfg: cfg, reads: metrics.NewReads(), judging: make(chan struct{}, 1), duties: duty.Board{Log: cfg.Logger}}
	n.duties.Speedup = cfg.Speedup
	if err := n.openObjects(ctx, placeOf(lock)); err != nil {
		return err
	}
	if err := n.refuseSecondCluster(ctx); err != nil {
		return err
	}
	if err := n.openKeys(ctx); err != nil {
		return err
	}
	n.door = &link.Door{Own: n.keys.Own, Plain: n.plain, Local: cfg.LocalRoles}
	n.dialer = &link.Dialer{Own: n.keys.Own, Plain: n.plainAt, Network: cfg.Network}
	n.peers = peer.New(n.dialer)
	recovering, plan, err := n.beginRecovery(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.peers.Close()) }()
	// A new node is refused before it creates or joins a cluster. A member's state says whether the store is in use.
	_, err = os.Stat(n.path(clusterDir))
	member := err == nil && plan == nil
	if !member {
		if err := n.admitObjects(ctx, plan != nil, len(cfg.Join) > 0); err != nil {
			return err
		}
	}
	listener, err := link.OrSystem(cfg.Network).Listen("tcp", cfg.Listen)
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
	if n.cluster, err = n.join(ctx, link.Nodes{Door: n.door, Dialer: n.dialer}); err != nil {
		return err
	}
	n.joined.Store(n.cluster)
	defer func() { err = errors.Join(err, n.cluster.Close()) }()
	if n.cluster.State().Format < fsm.MinFormat {
		return n.upgradeCluster(ctx, listeners)
	}
	if member {
		if err := n.admitObjects(ctx, false, true); err != nil {
			return err
		}
	}
	if err := n.agreeKeys(ctx); err != nil {
		return fmt.Errorf("could not create the cluster's certificates: %w", err)
	}
	defer func() { n.discardStranded(ctx, "", err) }()
	home, err := n.openSource("", n.backend)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, home.closeStore()) }()
	if plan != nil {
		if err := n.recoverSources(ctx, recovering, plan, home); err != nil {
			return err
		}
	}
	return n.run(ctx, home, listeners, started, beside)
}

// openObjects opens the object store, if the node has one.
func (n *node) openObjects(ctx context.Context, place string) (err error) {
	cfg := &n.cfg
	if cfg.Store == "" {
		return nil
	}
	backedUp := func() bool {
		c := n.joined.Load()
		if c == nil {
			return false
		}
		s := c.State()
		return len(s.Manifests) > 0 || slices.ContainsFunc(s.Sources, func(other *fsm.Source) bool { return len(other.Manifests) > 0 })
	}
	n.backend, err = objectstore.OpenBackend(ctx, objectstore.BackendOptions{
		URL: cfg.Store, Open: cfg.OpenStore, Keys: cfg.StoreKeys, Data: cfg.Data, BackedUp: backedUp, ReadOnly: cfg.ReadOnly,
		UploadRate: cfg.BackupRate, RestoreRate: cfg.RestoreRate, Place: place, Log: cfg.Logger,
	})
	return err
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

func (n *node) path(name string) string { return filepath.Join(n.cfg.Data, name) }

// run runs the node with its default source, home, and its other sources, until ctx ends or a part of it cannot go on.
func (n *node) run(ctx context.Context, home *source, listeners []net.Listener, started time.Time, beside func(context.Context, Running) error) error {
	cfg := &n.cfg
	n.server = rpc.NewServer(n.cluster, n.door, cfg.Logger)
	if err := home.assemble(ctx, started); err != nil {
		return err
	}
	n.server.Add(home.services)
	parts := append(home.parts, n.watchOutside, n.watchLog,
		func(ctx context.Context) error { return n.hostSources(ctx, started) },
		func(ctx context.Context) error {
			return objectstore.PurgeSources(ctx, n.cluster, home.services.Parts().Objects, &n.duties, cfg.Logger)
		},
		func(ctx context.Context) error { return n.server.Serve(ctx, listeners) },
		func(ctx context.Context) error { return n.keys.Run(ctx, n.cluster, n.peers, &n.duties) })
	if n.backend == nil {
		nodes := reconcile.Nodes{Cluster: n.cluster, Peers: n.peers}
		parts = append(parts, func(ctx context.Context) error { return nodes.RunWithoutStore(ctx, &n.duties) })
	}
	if cfg.Declared != (Declared{}) && !cfg.ReadOnly {
		parts = append(parts, home.runDeclared)
	}
	if cfg.Declared.Primary != "" && !cfg.ReadOnly {
		parts = append(parts, home.watchPassword)
	}
	if cfg.HTTP != "" {
		l, err := link.OrSystem(cfg.Network).Listen("tcp", cfg.HTTP)
		if err != nil {
			return fmt.Errorf("metrics service: %w", err)
		}
		watched := metrics.Options{Home: home.services, Reads: n.reads, Profiles: cfg.Profiles}
		parts = append(parts, func(ctx context.Context) error { return metrics.Serve(ctx, l, watched) })
	}
	if beside != nil {
		parts = append(parts, func(ctx context.Context) error {
			return beside(ctx, Running{home.services, n.keys.Own, n.leftOut, n.root, n.task.Stopped})
		})
	}
	logUnused(cfg.Logger, cfg.UnusedSettings)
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

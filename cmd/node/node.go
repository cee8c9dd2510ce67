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

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cmd/node/damage"
	"everpage/cmd/node/diskcache"
	"everpage/cmd/node/follow"
	"everpage/cmd/node/inventory"
	"everpage/cmd/node/keys"
	"everpage/cmd/node/lead"
	"everpage/cmd/node/metrics"
	"everpage/cmd/node/objectstore"
	"everpage/cmd/node/peer"
	"everpage/cmd/node/recovery"
	"everpage/cmd/node/replicate"
	"everpage/cmd/node/retention"
	"everpage/cmd/node/rpc"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// Names below Config.Data.
const (
	storeDir = "store"
	spoolDir = "spool"
	packDir  = "pack" // where objects are gathered that go to the object store
)

// node is what Run puts together.
type node struct {
	cfg      Config
	backend  *objectstore.Backend // nil: there is no object store
	objects  *store.Counter       // its objects
	keys     *keys.Keys
	door     *link.Door
	peers    *peer.Peers
	cluster  *cluster.Cluster
	joined   atomic.Pointer[cluster.Cluster] // cluster, for those who connect while it starts
	store    *chunk.Store
	redoers  redoers
	registry *objectstore.Registry // nil without an object store
	trimmer  *diskcache.Trimmer    // nil without an object store
	cache    *diskcache.Cache      // nil without a disk budget
	reads    *metrics.Reads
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
	if err := n.openObjects(ctx); err != nil {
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
	n.redoers.state = n.cluster.State
	if n.store, err = n.openStore(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.store.Close()) }()
	if n.objects != nil {
		n.registry = objectstore.NewRegistry(n.cluster, n.store, n.peers, n.cfg.BackupEvery, n.cfg.Logger)
	}
	if root != nil {
		recovering.Cluster, recovering.Store, recovering.Registry = n.cluster, n.store, n.registry
		if err := recovering.From(ctx, root); err != nil {
			return err
		}
	}
	return n.run(ctx, listeners, started, beside)
}

// openObjects opens the object store, if the node has one.
func (n *node) openObjects(ctx context.Context) (err error) {
	if n.cfg.Store == "" {
		return nil
	}
	backedUp := func() bool {
		c := n.joined.Load()
		return c != nil && len(c.State().Manifests) > 0
	}
	n.backend, err = objectstore.OpenBackend(ctx, objectstore.BackendOptions{URL: n.cfg.Store, Keys: n.cfg.StoreKeys, Data: n.cfg.Data, BackedUp: backedUp, Log: n.cfg.Logger})
	if err == nil {
		n.objects = n.backend.Objects
	}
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

// recovery reads what the data directory is to be made of, before anything of it is opened; root is nil where it is whole.
func (n *node) recovery(ctx context.Context) (r *recovery.Recovery, root *backup.Root, err error) {
	switch {
	case !n.cfg.Recover && recovery.Half(n.cfg.Data):
		return nil, nil, fmt.Errorf("the recovery of %s is incomplete; start the node with --recover again", n.cfg.Data)
	case !n.cfg.Recover:
		return nil, nil, nil
	case n.objects == nil:
		return nil, nil, &ConfigError{errors.New("--recover requires --store: specify the object store to recover from")}
	}
	r = &recovery.Recovery{
		Data: n.cfg.Data, ClusterDir: n.path(clusterDir), Spool: n.path(spoolDir), SpoolReserve: n.cfg.spoolReserve(), Pack: n.path(packDir),
		Objects: n.objects, Node: n.cfg.Node, Log: n.cfg.Logger,
	}
	if root, err = r.Root(ctx); root != nil {
		n.cfg.Shards, n.cfg.SegmentBlocks, n.cfg.Cluster = root.Shards, root.SegmentBlocks, root.Cluster
		r.ClusterName = root.Cluster
	}
	return r, root, err
}

func (n *node) path(name string) string { return filepath.Join(n.cfg.Data, name) }

func (n *node) openStore() (*chunk.Store, error) {
	cfg := &n.cfg
	return chunk.Open(chunk.Options{
		Dir: n.path(storeDir), RedoerOf: n.redoers.of, Logger: cfg.Logger, CacheBytes: cfg.CacheBytes, MemtableBytes: cfg.RunBytes,
		DiskBytes: int64(cfg.DiskBudget), ReserveBytes: cfg.spare(), PlainImages: n.cluster.State().Format < fsm.CompressedFormat,
		SegmentBlocks: cfg.SegmentBlocks, Shards: cfg.Shards, Checksum: pg.Checksum, Took: n.reads.Took,
		Fatal: func(msg string) {
			cfg.Logger.Error("shutting down after a page store failure; "+
				"no acknowledged WAL is lost, it is replayed from the WAL spool at the next start", "reason", msg)
			os.Exit(1)
		},
	})
}

// run makes the parts of the node, each after those that it builds on, and runs them until ctx ends or one can't go on.
func (n *node) run(ctx context.Context, listeners []net.Listener, started time.Time, beside func(context.Context, Running) error) error {
	cfg, log := &n.cfg, n.cfg.Logger
	follower, err := n.follower()
	if err != nil {
		return err
	}
	usage := inventory.NewUsage(n.store)
	horizons := retention.New(retention.Options{
		Cluster: n.cluster, Store: n.store, Peers: n.peers, Objects: n.objects != nil, DeadAfter: cfg.DeadAfter, Grace: cfg.HorizonGrace, Rate: cfg.CollectRate, Log: log,
	})
	objects := n.objectStore(follower)
	keeping := replicate.Options{Cluster: n.cluster, Store: n.store, Peers: n.peers, Took: n.reads.Fetched, Log: log}
	parts := []func(context.Context) error{follower.Run, horizons.Run}
	if objects != nil {
		keeping.Objects, parts = objects.Source, append(parts, objects.Run)
	}
	if cfg.LocalHistory > 0 {
		keeping.Start, parts = n.trimmer.Start, append(parts, n.trimmer.Run)
	}
	if n.cache != nil {
		keeping.Full, parts = n.cache.Full, append(parts, n.cache.Run)
	}
	replicas := replicate.New(keeping)
	n.store.SetSource(replicas)
	inspector := damage.New(damage.Options{Cluster: n.cluster, Store: n.store, Peers: n.peers, Follower: follower, Address: cfg.Listen, Dialer: &link.Dialer{Own: n.keys.Own, Plain: n.plainAt}, Log: log})
	parts = append(parts, inspector.Run)
	services := rpc.New(rpc.Options{
		Node: cfg.Node, ClusterName: cfg.Cluster, Version: Version(), Started: started, Data: cfg.Data, Spool: n.path(spoolDir), Grace: cfg.GCGrace, StoreKeys: cfg.StoreKeys.Fingerprint(),
		Cluster: n.cluster, Store: n.store, Peers: n.peers, Follower: follower, Retention: horizons, Usage: usage, Damage: inspector, Objects: objects, Cache: n.cache,
		Trimmer: n.trimmer, Keys: n.keys, Door: n.door, Log: log,
	})
	leading := lead.Options{
		ClusterName: cfg.Cluster, Cluster: n.cluster, Peers: n.peers, Follower: follower, Retention: horizons, Usage: usage, Log: log,
		DeadAfter: cfg.DeadAfter, SlotGrace: cfg.SlotGrace, HorizonGrace: cfg.HorizonGrace, TakeoverAfter: cfg.TakeoverAfter, DroppedHour: cfg.DroppedHour,
		Recovered: cfg.Recover,
	}
	parts = append(parts, replicas.Run,
		func(ctx context.Context) error { return services.Serve(ctx, listeners) },
		func(ctx context.Context) error { return n.keys.Run(ctx, n.cluster, n.peers) }, n.watchOutside,
		func(ctx context.Context) error { return n.watchCluster(ctx, follower, services) },
		func(ctx context.Context) error { return usage.Measure(ctx, log) },
		func(ctx context.Context) error { return inventory.Report(ctx, n.cluster, n.store, log) },
		func(ctx context.Context) error { return lead.Run(ctx, leading) })
	if cfg.HTTP != "" {
		l, err := net.Listen("tcp", cfg.HTTP)
		if err != nil {
			return fmt.Errorf("metrics service: %w", err)
		}
		watched := metrics.Options{
			Data: cfg.Data, Follower: follower, Store: n.store, Damage: inspector, Cluster: n.cluster, Services: services, Cache: n.cache, Trimmer: n.trimmer,
			Reads: n.reads, Profiles: cfg.Profiles,
		}
		parts = append(parts, func(ctx context.Context) error { return metrics.Serve(ctx, l, watched) })
	}
	if beside != nil {
		parts = append(parts, func(ctx context.Context) error { return beside(ctx, Running{follower, n.store, n.keys.Own}) })
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range parts {
		g.Go(func() error { return run(ctx) })
	}
	log.Info("node is up", "node", cfg.Node, "cluster", cfg.Cluster, "listen", cfg.Listen, "data", cfg.Data)
	err = g.Wait()
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	return err
}

// follower follows what the cluster is attached to.
func (n *node) follower() (*follow.Follower, error) {
	cfg := &n.cfg
	opt := follow.Options{
		Node: cfg.Node, ClusterName: cfg.Cluster, Data: cfg.Data, Spool: n.path(spoolDir), SpoolKeep: cfg.SpoolKeep, SpoolReserve: cfg.spoolReserve(), Direct: cfg.Direct,
		SlotGrace: cfg.SlotGrace, Recovered: cfg.Recover, Cluster: n.cluster, Store: n.store, Peers: n.peers, ArchiveEvery: cfg.ArchiveEvery,
		Pack: n.path(packDir), Log: cfg.Logger,
	}
	if n.objects != nil { // else an interface that holds nil
		opt.Objects = n.objects
	}
	if cfg.DiskBudget > 0 {
		opt.Room = func(ctx context.Context) (uint64, error) { return n.cache.Free(ctx) } // asked once both run
	}
	return follow.New(opt)
}

// objectStore makes the node's part in the object store, and what keeps its disk small; nil where there is no such.
func (n *node) objectStore(follower *follow.Follower) *objectstore.Objects {
	cfg := &n.cfg
	if n.objects == nil {
		return nil
	}
	opt := objectstore.Options{
		ClusterName: cfg.Cluster, Cluster: n.cluster, Store: n.store, Log: cfg.Logger, Backend: n.backend, Registry: n.registry,
		Owner: objectstore.Claim(n.objects, n.cluster, cfg.Cluster, cfg.Node), Archive: follower, HoldError: follower.Slots.HoldError, Pack: n.path(packDir), PackBytes: int64(cfg.DiskBudget / 16),
		Every: cfg.BackupEvery, ArchiveEvery: cfg.ArchiveEvery, Bytes: cfg.backupBytes(), Grace: cfg.GCGrace, UploadRate: cfg.BackupRate, RestoreRate: cfg.RestoreRate,
	}
	if cfg.DiskBudget > 0 {
		opt.Room = func(bytes int64) bool { return n.cache.Room(bytes) } // asked once both run
	}
	objects := objectstore.New(opt)
	n.trimmer = diskcache.NewTrimmer(diskcache.TrimOptions{
		History: cfg.LocalHistory, Rate: cfg.CollectRate, State: n.cluster.State, Store: n.store, Registry: n.registry,
		Verifier: &backup.Verifier{Source: objects.Source, Store: objects.Restorer.Store}, Log: cfg.Logger,
	})
	objects.Restorer.Start = n.trimmer.FillStart
	if cfg.DiskBudget > 0 {
		n.cache = diskcache.New(diskcache.Options{
			Data: cfg.Data, Spool: n.path(spoolDir), Bytes: cfg.DiskBudget, Run: uint64(cfg.RunBytes), Store: n.store, Objects: objects, Trimmer: n.trimmer, Log: cfg.Logger,
		})
	}
	return objects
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

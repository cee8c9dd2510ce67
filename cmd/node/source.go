package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/compute/inquiry"
	"everpage/cmd/node/internal/accidents"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/damage"
	"everpage/cmd/node/internal/diskcache"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/inventory"
	"everpage/cmd/node/internal/keptstore"
	"everpage/cmd/node/internal/latest"
	"everpage/cmd/node/internal/lead"
	"everpage/cmd/node/internal/named"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/reconcile"
	"everpage/cmd/node/internal/replicate"
	"everpage/cmd/node/internal/retention"
	"everpage/cmd/node/internal/rpc"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Names below a source's directory, which for the default source is Config.Data.
const (
	storeDir = "store"
	spoolDir = "spool"
	keptDir  = "kept" // has the chunks of the kept files of "everpage primary"
	packDir  = "pack" // where objects are gathered that go to the object store

	journalFile = "arrivals.json" // within storeDir, so that it goes with the lineages that it describes
)

// source is this node's part in one source. It has a page store, a spool and a place in the object store of its own.
type source struct {
	node    *node
	name    string
	dir     string
	log     *slog.Logger
	duties  *duty.Board
	cluster *cluster.Cluster     // shows this source only
	peers   *peer.Peers          // call about this source
	backend *objectstore.Backend // nil: there is no object store

	store    *chunk.Store
	journal  *clocks.Journal
	redoers  redoers
	registry *objectstore.Registry // nil without an object store
	kept     *keptstore.Store

	follower  *follow.Follower
	accidents *accidents.Counter // see newAccidents
	named     *named.Keeper
	trimmer   *diskcache.Trimmer // nil without an object store
	cache     *diskcache.Cache   // nil without a disk budget
	services  *rpc.Services
	parts     []func(context.Context) error
}

// openSource opens the page store of a source. The caller closes it.
func (n *node) openSource(id string, backend *objectstore.Backend) (_ *source, err error) {
	c := n.cluster.Source(id)
	state := c.State()
	s := &source{node: n, name: state.SourceName(), dir: n.sourceDir(state.Source), log: n.sourceLog(state.Source), cluster: c, backend: backend}
	s.peers, s.redoers.state = n.peers.For(s.name), c.State
	s.duties = &n.duties
	if id != "" {
		s.duties = &duty.Board{Log: s.log, Speedup: n.duties.Speedup}
	}
	s.kept = &keptstore.Store{Dir: s.path(keptDir), Cluster: c, Secrets: n.keys, Peers: s.peers}
	cfg := &n.cfg
	s.store, err = chunk.Open(chunk.Options{
		Dir: s.path(storeDir), RedoerOf: s.redoers.of, Logger: s.log, Shared: &n.shared.stores, CacheBytes: cfg.CacheBytes, MemtableBytes: cfg.RunBytes,
		DiskBytes: int64(cfg.DiskBudget), ReserveBytes: cfg.spare(),
		SegmentBlocks: cfg.SegmentBlocks, Shards: cfg.Shards, Checksum: pg.Checksum, Took: n.reads.Took,
		Fatal: func(msg string) {
			s.log.Error("shutting down after a page store failure; "+
				"no acknowledged WAL is lost, it is replayed from the WAL spool at the next start", "reason", msg)
			os.Exit(1)
		},
	})
	if err != nil {
		return nil, err
	}
	if backend != nil {
		s.registry = objectstore.NewRegistry(c, s.store, s.peers, cfg.BackupEvery, s.log)
	}
	return s, nil
}

func (s *source) path(name string) string { return filepath.Join(s.dir, name) }

// connect returns a client that reads the source's pages from whichever nodes have them.
func (s *source) connect() (*pageapi.Client, error) {
	client, err := pageapi.NewClientWith([]string{s.node.cfg.Listen}, s.node.dialer)
	if err != nil {
		return nil, err
	}
	client.UseSource(s.name)
	return client, nil
}

// othersDir is where the directories of other sources lie within this one's; "" if none do.
func (s *source) othersDir() string {
	if s.dir != s.node.cfg.Data {
		return ""
	}
	return s.path(sourcesDir)
}

// assemble makes the parts of the source, each after those that it builds on. It fails if the source is outdated.
func (s *source) assemble(ctx context.Context, started time.Time) (err error) {
	n, cfg := s.node, &s.node.cfg
	s.journal = clocks.OpenJournal(filepath.Join(s.path(storeDir), journalFile))
	watcher := &clocks.Watcher{Journal: s.journal, Cluster: s.cluster, Store: s.store, Duties: s.duties}
	s.parts = append(s.parts, watcher.Record, watcher.Check)
	if s.store.ReadOnly() {
		s.parts = append(s.parts, s.awaitRoom)
	}
	branches := named.Options{
		Cluster: s.cluster, Store: s.store, Journal: s.journal, Peers: s.peers, Dir: s.dir, Grace: cfg.DroppedHour, Log: s.log, Duties: s.duties,
	}
	if s.backend != nil {
		branches.Objects = s.backend.Objects
	}
	s.named = named.New(branches)
	s.accidents = s.newAccidents()
	usage := inventory.NewUsage(s.store)
	if s.follower, err = s.newFollower(usage); err != nil {
		return err
	}
	horizons := retention.New(retention.Options{
		Journal: s.journal,
		Cluster: s.cluster, Store: s.store, Peers: s.peers, Objects: s.backend.Confirmed(), BackupEvery: cfg.BackupEvery, ReadOnly: cfg.ReadOnly,
		DeadAfter: cfg.DeadAfter, Grace: cfg.HorizonGrace, Rate: cfg.CollectRate, Log: s.log, Duties: s.duties,
	})
	objects := s.objectStore()
	keeping := replicate.Options{Cluster: s.cluster, Store: s.store, Peers: s.peers, Took: n.reads.Fetched, Log: s.log, Duties: s.duties}
	s.parts = append(s.parts, s.runFollower, s.follower.WatchDuties, s.named.Run, horizons.Run)
	if objects != nil {
		if err := objects.RefuseOutdated(ctx); err != nil {
			return err
		}
		watcher.Setback = objects.RecordSetback
		keeping.Objects = objects.Source
		keeping.Damaged = objects.Source.Damaged
		s.parts = append(s.parts, objects.Run)
	}
	if objects != nil && !cfg.ReadOnly {
		s.parts = append(s.parts, func(ctx context.Context) error { return s.requestUploads(ctx, objects) })
	}
	if cfg.LocalHistory > 0 {
		keeping.Start, s.parts = s.trimmer.Start, append(s.parts, s.trimmer.Run)
	}
	if s.cache != nil {
		keeping.Full, keeping.Verify, s.parts = s.cache.Full, s.trimmer.Verify, append(s.parts, s.cache.Run)
	}
	replicas := replicate.New(keeping)
	s.store.SetSource(replicas)
	inspector := damage.New(damage.Options{
		Cluster:  s.cluster,
		Store:    s.store,
		Peers:    s.peers,
		Follower: s.follower,
		Connect:  s.connect,
		Log:      s.log,
		Duties:   s.duties,
	})
	waiter := latest.New(s.follower.Connector(), inquiry.Remote(s.follower.AskSender), s.store, s.cluster.State, s.follower.RecordEnd, s.log)
	s.services = rpc.New(rpc.Options{
		DeclaresRetention: cfg.Declared.Retention != nil && s.cluster.State().SourceName() == pageapi.DefaultSource,

		Node:           cfg.Node,
		ClusterName:    cfg.Cluster,
		Version:        Version(),
		Started:        started,
		Data:           s.dir,
		Spool:          s.path(spoolDir),
		Connect:        s.connect,
		PasswordRemedy: s.passwordRemedy,
		Unused:         unusedToWire(cfg.UnusedSettings),
		PageReads:      n.reads.Totals,
		Grace:          cfg.GCGrace,
		DeadAfter:      cfg.DeadAfter,
		StoreURL:       cfg.Store,
		StoreKeyFile:   cfg.StoreKeys.File(),
		StoreKeys:      cfg.StoreKeys.Fingerprint(),
		Server:         n.server,
		Cluster:        s.cluster,
		Store:          s.store,
		Peers:          s.peers,
		Connector:      cfg.connector(),
		Follower:       s.follower,
		Accidents:      s.accidents,
		Named:          s.named,
		Retention:      horizons,
		Usage:          usage,
		Damage:         inspector,
		Objects:        objects,
		Cache:          s.cache,
		Latest:         waiter,
		Journal:        s.journal,
		Trimmer:        s.trimmer,
		Keys:           n.keys,
		Kept:           s.kept,
		Log:            s.log,
		Duties:         s.duties,
	})
	leading := lead.Options{
		SlotOwner:     fsm.SlotOwner(cfg.Cluster, s.name),
		Cluster:       s.cluster,
		Peers:         s.peers,
		Connector:     s.follower.Connector(),
		Follower:      s.follower,
		Retention:     horizons,
		Usage:         usage,
		Log:           s.log,
		Duties:        s.duties,
		DeadAfter:     cfg.DeadAfter,
		SlotGrace:     cfg.SlotGrace,
		HorizonGrace:  cfg.HorizonGrace,
		TakeoverAfter: cfg.TakeoverAfter,
		ArchiveEvery:  cfg.ArchiveEvery,
		DroppedHour:   cfg.DroppedHour,
		Recovered:     cfg.Recover,
		LacksStore:    func() bool { return objects == nil || objects.State() == reconcile.WrongStore },
	}
	s.parts = append(s.parts, replicas.Run, s.watch)
	if cfg.Temporary != nil { // the rest maintains a cluster, and lets its history expire
		return nil
	}
	s.parts = append(s.parts, inspector.Run, s.follower.WatchStranded, s.services.Run,
		func(ctx context.Context) error { return s.reportBacklog(ctx, objects) },
		func(ctx context.Context) error { return waiter.Watch(ctx, s.duties) },
		func(ctx context.Context) error { return s.kept.Run(ctx, s.duties) },
		func(ctx context.Context) error { return usage.Measure(ctx, s.duties) },
		func(ctx context.Context) error { return inventory.Report(ctx, s.cluster, s.store, s.duties) },
		func(ctx context.Context) error { return lead.Run(ctx, leading) })
	return nil
}

// runAll runs parts until ctx ends or one fails.
func runAll(ctx context.Context, parts []func(context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, run := range parts {
		g.Go(func() error { return run(ctx) })
	}
	if err := g.Wait(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// watch passes the source's state on to the parts that do not watch it themselves.
func (s *source) watch(ctx context.Context) error {
	for {
		state, changed := s.cluster.Watch()
		s.duties.Report(duty.Maintain, "applying the cluster state", s.follower.Refresh(state))
		s.services.Refresh(state)
		s.reportDeferred(state)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}

func (s *source) newFollower(usage *inventory.Usage) (*follow.Follower, error) {
	cfg := &s.node.cfg
	opt := follow.Options{
		Node:           cfg.Node,
		SlotOwner:      fsm.SlotOwner(cfg.Cluster, s.name),
		Data:           s.dir,
		Spool:          s.path(spoolDir),
		SpoolKeep:      cfg.SpoolKeep,
		SpoolReserve:   cfg.spoolReserve(),
		Direct:         cfg.Direct,
		SlotGrace:      cfg.SlotGrace,
		Recovered:      cfg.Recover,
		Cluster:        s.cluster,
		Store:          s.store,
		Peers:          s.peers,
		Connector:      cfg.connector(),
		ArchiveEvery:   cfg.ArchiveEvery,
		Pack:           s.path(packDir),
		RestoreCommand: cfg.restoreCommand(s.name),
		Sources:        s.node.attachedSources,
		WriteRates:     usage.WriteRates,
		Log:            s.log,
		Duties:         s.duties,
		MayLeave:       s.checkRedundant,
	}
	if s.dir != cfg.Data { // there may be many, most of them idle
		opt.SpoolReserve = spoolPiece
	}
	if s.backend != nil { // else an interface that holds nil
		opt.Objects = s.backend.Objects
		opt.Confirmed = s.backend.Confirmed()
		opt.ReadOnly = cfg.ReadOnly
		opt.Temporary = cfg.Temporary != nil
	}
	if cfg.DiskBudget > 0 {
		opt.Room = func(ctx context.Context) (uint64, error) { return s.cache.Free(ctx) } // asked once both run
	}
	if s.accidents != nil {
		opt.Loss = s.accidents.Add
	}
	return follow.New(opt)
}

// checkRedundant fails while a branch or a history needs this node.
func (s *source) checkRedundant(ctx context.Context) error {
	if err := s.named.CheckRedundant(ctx, s.cluster.ID()); err != nil {
		return err
	}
	copies := replicate.Copies{Cluster: s.cluster, Store: s.store, Peers: s.peers}
	return copies.CheckRedundant(ctx, s.cluster.ID())
}

// objectStore makes the source's part in the object store, and what keeps its disk small; nil where there is no such.
func (s *source) objectStore() *objectstore.Objects {
	cfg := &s.node.cfg
	if s.backend == nil {
		return nil
	}
	opt := objectstore.Options{
		ClusterName: cfg.Cluster, Cluster: s.cluster, Store: s.store, Log: s.log, Duties: s.duties, Backend: s.backend, Registry: s.registry,
		Peers: s.peers, Node: cfg.Node, Archive: s.follower.Archiver, Newest: s.named.Newest, HoldError: s.follower.Archiver.HoldError,
		Data: s.dir, RepairArchive: s.follower.RepairArchive, Kept: s.kept, Encrypts: cfg.StoreKeys.Encrypts(),
		Pack: s.path(packDir), PackBytes: int64(cfg.DiskBudget / 16),
		Every: cfg.BackupEvery, ArchiveEvery: cfg.ArchiveEvery, Bytes: cfg.backupBytes(), Grace: cfg.GCGrace, Journal: s.journal,
	}
	opt.Shared = s.node.uploads()
	opt.Temporary = cfg.Temporary != nil
	if cfg.DiskBudget > 0 {
		opt.Room = func(bytes int64) bool { return s.cache.Room(bytes) } // asked once both run
	}
	objects := objectstore.New(opt)
	if cfg.Temporary != nil && cfg.Temporary.Jobs > 0 {
		objects.Source.ReadWholeChunks(cfg.Temporary.Jobs)
	}
	s.trimmer = diskcache.NewTrimmer(diskcache.TrimOptions{
		History: cfg.LocalHistory, Rate: cfg.CollectRate, State: s.cluster.State, Store: s.store, Registry: s.registry,
		Fenced:   func() bool { return objects.State() == reconcile.Fenced || objects.State() == reconcile.WrongStore },
		Verifier: &backup.Verifier{Source: objects.Source, Store: objects.Restorer.Store}, Log: s.log, Duties: s.duties,
	})
	objects.Restorer.Start = s.trimmer.FillStart
	if cfg.DiskBudget > 0 {
		s.cache = diskcache.New(diskcache.Options{
			Data:    s.dir,
			Others:  s.othersDir(),
			Shares:  &s.node.shared.disk,
			Spool:   s.path(spoolDir),
			Bytes:   cfg.DiskBudget,
			Run:     uint64(cfg.RunBytes),
			Store:   s.store,
			Objects: objects,
			Trimmer: s.trimmer,
			Log:     s.log,
			Duties:  s.duties,
		})
	}
	return objects
}

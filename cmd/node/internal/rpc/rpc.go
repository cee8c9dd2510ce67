// Package rpc implements a node's gRPC services for clients, administrators and other nodes. It converts between
// protobuf messages and the node's types; package peer does so for outgoing calls.
package rpc

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/accidents"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/damage"
	"everpage/cmd/node/internal/diskcache"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/failover"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/inventory"
	"everpage/cmd/node/internal/keptstore"
	"everpage/cmd/node/internal/keys"
	"everpage/cmd/node/internal/latest"
	"everpage/cmd/node/internal/named"
	"everpage/cmd/node/internal/objectstore"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/retention"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// Options are the parts of one source on a node.
type Options struct {
	Node, ClusterName, Version string
	Started                    time.Time
	Data, Spool                string // directories
	StoreURL, StoreKeyFile     string
	StoreKeys                  string        // fingerprint of the keys that encrypt the object store; "": there are none
	Grace                      time.Duration // how old an object of the object store must be that is garbage
	DeadAfter                  time.Duration // see failover.Options
	// Connect returns a client that reads the source's pages from whichever nodes have them.
	Connect func() (*pageapi.Client, error)

	// DeclaresRetention says that the node's settings give the source its first retention, which may be forever.
	DeclaresRetention bool
	// PasswordRemedy says how to give a followed server's password to the cluster.
	PasswordRemedy func(conninfo string, kind pg.ServerKind) string
	// Unused lists the keys of the node's configuration file that have no effect on it.
	Unused []*pb.UnusedSetting
	// PageReads returns the node's totals.
	PageReads func() *pb.PageReads

	Server    *Server
	Cluster   *cluster.Cluster
	Store     *chunk.Store
	Journal   *clocks.Journal
	Peers     *peer.Peers
	Connector stream.Connector
	Follower  *follow.Follower
	Accidents *accidents.Counter // nil: routine is not told apart
	Latest    *latest.Waiter
	Named     *named.Keeper
	Retention *retention.Retention
	Usage     *inventory.Usage
	Damage    *damage.Inspector
	Objects   *objectstore.Objects // nil: there is no object store
	Cache     *diskcache.Cache     // nil: the node may take what it needs on disk
	Trimmer   *diskcache.Trimmer   // nil: there is no object store
	Keys      *keys.Keys
	Kept      *keptstore.Store
	Log       *slog.Logger
	Duties    *duty.Board
}

// Services answer the calls about one source. Those of the default source also answer the calls about the whole cluster.
type Services struct {
	opt        Options
	source     fsm.SourceInfo // only its name and ID are current
	cluster    *cluster.Cluster
	store      *chunk.Store
	peers      *peer.Peers
	follow     *follow.Follower
	retention  *retention.Retention
	objects    *objectstore.Objects
	pages      *pages
	pageServer *pageapi.Server
	began      time.Time // when the node was ready to answer, which may be long after its start
	saver      leaseSaver
	counted    leftBehindCache
	carried    *carried
	failover   *failover.Coordinator
	refusals   refusals
	inspectors atomic.Int32 // see Inspect

	isBranch bool      // they are the view of a branch, whose name source has
	parent   *Services // of such a view
	views    branchViews
}

// New answers nothing until it is added to the Server.
func New(opt Options) *Services {
	n := newServices(opt)
	n.pages.maps = new(atomic.Pointer[placement.Map])
	n.Refresh(n.cluster.State())
	return n
}

func newServices(opt Options) *Services {
	n := &Services{opt: opt, cluster: opt.Cluster, store: opt.Store, peers: opt.Peers, follow: opt.Follower, retention: opt.Retention, objects: opt.Objects,
		source: opt.Cluster.State().Source, began: time.Now(), carried: newCarried(opt.Data)}
	n.failover = failover.New(failover.Options{
		Node: opt.Node, DeadAfter: opt.DeadAfter, Cluster: opt.Cluster, Store: opt.Store, Peers: opt.Peers, Follower: opt.Follower, Objects: opt.Objects,
		Log: opt.Log, Duties: opt.Duties, AskWitness: n.askWitness,
	})
	b := branches{n.cluster}
	n.pages = &pages{
		store:         n.store,
		name:          opt.Damage.Name,
		behind:        n.behind,
		awaitLatest:   n.awaitLatest,
		history:       b.history,
		main:          b.main,
		parent:        b.parent,
		isMain:        b.isMain,
		state:         n.cluster.State,
		files:         n.follow.Config.At,
		askForFiles:   n.refreshFiles,
		catchUp:       n.catchUp,
		checkReplayed: n.checkReplayed,
	}
	if opt.Objects != nil {
		n.pages.backup = opt.Objects.Source
	}
	n.pages.read = func(key pg.PageKey, at pg.LSN) {
		opt.Usage.Read(key)
		if opt.Cache != nil {
			opt.Cache.Read(key, at)
		}
	}
	n.pageServer = pageapi.NewServer(reachingPages{n.pages, n}).WithLeases(leases{n}).WithCluster(fingerprints{n})
	return n
}

// Refresh tells clients what the cluster agreed on.
func (n *Services) Refresh(s *cluster.State) { n.pages.maps.Store(s.ClientMap()) }

// Parts are the parts that the Services answer from.
func (n *Services) Parts() Options { return n.opt }

// Run records new leases in the object store, and attends to "everpage primary", until ctx ends.
func (n *Services) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { n.failover.Run(ctx) })
	if n.objects != nil && !n.objects.ReadOnly() {
		n.saver.run(ctx, n.cluster, n.objects, n.opt.Duties)
	}
	return nil
}

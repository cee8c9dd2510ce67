// Package rpc answers clients, administrators and other nodes over gRPC, from the parts of a node. Protobuf messages are made and read here, and in package peer, which asks.
package rpc

import (
	"context"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/link"
	"everpage/cmd/node/damage"
	"everpage/cmd/node/diskcache"
	"everpage/cmd/node/follow"
	"everpage/cmd/node/inventory"
	"everpage/cmd/node/keys"
	"everpage/cmd/node/objectstore"
	"everpage/cmd/node/peer"
	"everpage/cmd/node/retention"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/quota"
	"everpage/wal/pg"
)

// Options are the parts of a node that it is asked about.
type Options struct {
	Node, ClusterName, Version string
	Started                    time.Time
	Data, Spool                string        // directories
	StoreKeys                  string        // fingerprint of the keys that encrypt the object store; "": there are none
	Grace                      time.Duration // how old an object of the object store must be that is garbage

	Cluster   *cluster.Cluster
	Store     *chunk.Store
	Peers     *peer.Peers
	Follower  *follow.Follower
	Retention *retention.Retention
	Usage     *inventory.Usage
	Damage    *damage.Inspector
	Objects   *objectstore.Objects // nil: there is no object store
	Cache     *diskcache.Cache     // nil: the node may take what it needs on disk
	Trimmer   *diskcache.Trimmer   // nil: there is no object store
	Keys      *keys.Keys
	Door      *link.Door
	Log       *slog.Logger
}

// Services are a node's.
type Services struct {
	opt       Options
	cluster   *cluster.Cluster
	store     *chunk.Store
	peers     *peer.Peers
	follow    *follow.Follower
	retention *retention.Retention
	objects   *objectstore.Objects
	pages     *pages
	began     time.Time // when the node was ready to answer, which may be long after its start
	saver     leaseSaver
	clients   *quota.Quota
	strangers *slog.Logger // for what anybody can cause
}

// New answers nothing until it is served.
func New(opt Options) *Services {
	n := &Services{opt: opt, cluster: opt.Cluster, store: opt.Store, peers: opt.Peers, follow: opt.Follower, retention: opt.Retention, objects: opt.Objects, clients: quota.New(pageapi.DefaultLimits()),
		strangers: quota.Log(opt.Log), began: time.Now()}
	b := branches{n.cluster}
	n.pages = &pages{store: n.store, name: opt.Damage.Name, behind: n.follow.Behind, history: b.history, main: b.main, parent: b.parent, isMain: b.isMain, state: n.cluster.State,
		files: n.follow.Config.At, askForFiles: n.follow.Config.Ask}
	if opt.Objects != nil {
		n.pages.backup = opt.Objects.Source
	}
	n.pages.read = func(key pg.PageKey, at pg.LSN) {
		opt.Usage.Read(key)
		if opt.Cache != nil {
			opt.Cache.Read(key, at)
		}
	}
	n.Refresh(n.cluster.State())
	return n
}

// Refresh tells clients what the cluster agreed on.
func (n *Services) Refresh(s *cluster.State) { n.pages.maps.Store(s.ClientMap()) }

// Clients tells what clients have in use.
func (n *Services) Clients() quota.Usage { return n.clients.Usage() }

// stopWait is how long requests under way may take when the node stops.
const stopWait = 2 * time.Second

// Serve answers on all listeners until ctx ends.
func (n *Services) Serve(ctx context.Context, listeners []net.Listener) error {
	pages := pageapi.NewServer(n.pages).WithLeases(leases{n}).WithCluster(fingerprints{n})
	s := grpc.NewServer(pageapi.ServerOptionsWith(ctx, pages, n.clients, n.opt.Door, n.audit)...)
	pb.RegisterPageServiceServer(s, pages)
	pb.RegisterAdminServiceServer(s, &admin{n: n})
	pb.RegisterBackupServiceServer(s, &backupService{n: n})
	pb.RegisterNodeServiceServer(s, &nodeService{n: n})
	if n.objects != nil {
		var saving sync.WaitGroup
		defer saving.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		saving.Go(func() { n.saver.run(ctx, n.cluster, n.objects, n.opt.Log) })
	}
	served := make(chan error, len(listeners))
	for _, l := range listeners {
		go func() { served <- s.Serve(l) }()
	}
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	hard := time.AfterFunc(stopWait, s.Stop)
	defer hard.Stop()
	s.GracefulStop()
	for range listeners {
		<-served
	}
	return ctx.Err()
}

package pageapi

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cluster/link"
	"everpage/cluster/placement"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// Client reads from a cluster. Given the address of any node, it fetches the shard map and routes each page read to the
// fastest healthy replica. It hedges slow requests on a second replica, avoids unresponsive nodes until they recover,
// and adopts newer maps that nodes report. If a node fails, reads continue on another replica.
//
// A Client is safe for concurrent use.
type Client struct {
	seeds  atomic.Pointer[[]string]
	dialer *link.Dialer

	ctx    context.Context // ends with Close: that of what runs beside requests
	cancel context.CancelFunc
	work   sync.WaitGroup // hedges and probes

	mu     sync.Mutex
	closed bool
	nodes  map[string]*node

	source   atomic.Pointer[chosenSource]
	main     mainBranch
	rounds   rounds
	dials    atomic.Uint64 // connections that were opened to any node
	shardMap atomic.Pointer[placement.Map]
	adopting sync.Mutex // held while shardMap and cluster change
	cluster  string     // ID of the cluster that shardMap is of
	bound    atomic.Pointer[binding]
	learn    retry.Mutex // held while the map is fetched, so that it is fetched once
	created  time.Time   // the zero of the client's clock
	budget   hedgeBudget
	alarms   alarms                                             // of the reads that may be hedged or abandoned
	counts   struct{ requests, hedges, suspects atomic.Uint64 } // for tests
}

// NewClient returns a client for the cluster of the nodes at the given addresses (host:port). One of them must be on
// this machine, where the kernel authenticates the caller. Connections are opened on first use.
func NewClient(addresses []string) (*Client, error) { return NewClientWith(addresses, &link.Dialer{}) }

// NewClientWith is like NewClient for a client with a certificate, or with a network of its own.
func NewClientWith(addresses []string, d *link.Dialer) (*Client, error) {
	c := &Client{created: time.Now(), nodes: map[string]*node{}, dialer: &link.Dialer{Own: d.Own, Plain: d.Plain, Network: d.Network}}
	c.dialer.Obtain = c.obtain
	c.UseSource("")
	if err := c.SetServers(addresses); err != nil {
		return nil, err
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.rounds = rounds{ctx: c.ctx, async: c.goAsync, find: c.findNewest, last: map[uint32]*round{}}
	return c, nil
}

// SetServers replaces the seed addresses, which the client uses in addition to those in the shard map.
func (c *Client) SetServers(addresses []string) error {
	var seeds []string
	for _, a := range addresses {
		if a = strings.TrimSpace(a); a != "" && !slices.Contains(seeds, a) {
			seeds = append(seeds, a)
		}
	}
	if len(seeds) == 0 {
		return Errorf(Invalid, "no server was specified: use HOST:PORT, such as 127.0.0.1:5430")
	}
	c.seeds.Store(&seeds)
	return nil
}

// Close closes all connections. Requests in flight fail.
func (c *Client) Close() error {
	c.mu.Lock()
	c.closed = true
	c.cancel()
	var errs []error
	for _, n := range c.nodes {
		n.dropIdle()
		errs = append(errs, n.conn.Close())
	}
	c.mu.Unlock()
	c.work.Wait()
	for _, n := range c.nodes {
		for i := range n.lanes {
			n.lanes[i].close()
		}
	}
	return errors.Join(errs...)
}

// goAsync runs fn beside the request that asks for it; Close waits for it. It does not run if the client is closed.
func (c *Client) goAsync(fn func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return false
	}
	c.work.Go(fn)
	return true
}

// node is what is known of the node at an address.
func (c *Client) node(address string) (*node, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := c.nodes[address]; n != nil {
		return n, nil
	}
	if c.closed {
		return nil, errClosed
	}
	n, err := c.newNode(address)
	if err != nil {
		return nil, err
	}
	c.nodes[address] = n
	return n, nil
}

// anyNodes are the nodes that may be asked what every node knows, the best first.
func (c *Client) anyNodes(at Position) ([]*node, error) {
	var addresses []string
	if m := c.shardMap.Load(); m != nil {
		for _, n := range m.Nodes {
			if n.Address != "" {
				addresses = append(addresses, n.Address)
			}
		}
	}
	if len(addresses) == 0 {
		addresses = *c.seeds.Load()
	}
	return c.ordered(addresses, at, 1)
}

// allHosts is anyNodes for a client that may have no shard map yet.
func (c *Client) allHosts(ctx context.Context, at Position) ([]*node, error) {
	if _, err := c.Map(ctx); err != nil {
		return nil, err
	}
	return c.anyNodes(at)
}

// Admin returns the admin service and the address of the first node that responds.
func (c *Client) Admin(ctx context.Context) (pb.AdminServiceClient, string, error) {
	nodes, err := c.seedNodes()
	if err != nil {
		return nil, "", err
	}
	n, err := c.fetchMapFrom(ctx, nodes)
	if err != nil {
		return nil, "", err
	}
	return pb.NewAdminServiceClient(n.conn), n.address, nil
}

// Backup returns the backup service and the address of the first node that responds.
func (c *Client) Backup(ctx context.Context) (pb.BackupServiceClient, string, error) {
	_, address, err := c.Admin(ctx)
	if err != nil {
		return nil, "", err
	}
	service, err := c.BackupOf(address)
	return service, address, err
}

// CallError converts the error of an admin service call to an [Error].
func CallError(address string, err error) error { return fromGRPC(address, err) }

// Dial opens a connection to a node with the client's credentials, for another protocol than gRPC.
func (c *Client) Dial(ctx context.Context, address string) (net.Conn, error) {
	return c.dialer.Dial(ctx, address)
}

// Addresses returns those of the nodes that the client was told, then of all others that it knows.
func (c *Client) Addresses() []string {
	addresses := slices.Clone(*c.seeds.Load())
	if m := c.shardMap.Load(); m != nil {
		for _, n := range m.Nodes {
			if n.Address != "" && !slices.Contains(addresses, n.Address) {
				addresses = append(addresses, n.Address)
			}
		}
	}
	return addresses
}

// seedNodes are the nodes at Addresses, the best first.
func (c *Client) seedNodes() ([]*node, error) {
	addresses := c.Addresses()
	nodes := make([]*node, 0, len(addresses))
	for _, a := range addresses {
		n, err := c.node(a)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
	slices.SortStableFunc(nodes, byStanding)
	return nodes, nil
}

func byStanding(a, b *node) int { return cmp.Compare(a.standing(), b.standing()) }

// fetchMapFrom learns the map from the first of the nodes that answers, and tells which that was.
func (c *Client) fetchMapFrom(ctx context.Context, nodes []*node) (*node, error) {
	if c.shardMap.Load() == nil {
		if err := c.chooseCluster(ctx); err != nil {
			return nil, err
		}
		slices.SortStableFunc(nodes, byStanding)
	}
	if m := c.shardMap.Load(); m != nil { // the source may have left all of these nodes
		for _, address := range m.Others {
			if n, err := c.node(address); err == nil && !slices.Contains(nodes, n) {
				nodes = append(nodes, n)
			}
		}
	}
	n, err := firstOf(c, ctx, nodes, mapPatience, func(ctx context.Context, n *node) (*node, error) {
		_, err := c.fetchMap(ctx, n)
		return n, err
	})
	if err != nil && CodeOf(err) == Unavailable {
		err = Errorf(Unavailable, "no server answers: check that a node is running (\"everpage serve\") and that --server is correct\n%w", err)
	}
	return n, err
}

// mapPatience is how long one node may take to tell the map before another is asked as well.
const mapPatience = 250 * time.Millisecond

// Map returns the newest shard map that the client knows. Each call refetches it until the cluster has chosen a source
// for the client.
func (c *Client) Map(ctx context.Context) (*placement.Map, error) {
	if m := c.shardMap.Load(); m != nil && c.Source() != "" {
		return m, nil
	}
	if err := c.learn.LockContext(ctx); err != nil {
		return nil, errQueued(err)
	}
	defer c.learn.Unlock()
	if m := c.shardMap.Load(); m != nil && c.Source() != "" {
		return m, nil
	}
	return c.newerMap(ctx)
}

// newerMap asks for the map, whatever is known.
func (c *Client) newerMap(ctx context.Context) (*placement.Map, error) {
	nodes, err := c.seedNodes()
	if err != nil {
		return nil, err
	}
	if _, err := c.fetchMapFrom(ctx, nodes); err != nil {
		return nil, err
	}
	return c.shardMap.Load(), nil
}

// ordered are the nodes at these addresses in the order in which they should be asked for something at a position: those that answer first, of them
// those that did not just lack the LSN, of them the quickest as far as one knows. Those that are about as quick stay in their order, which is the map's:
// it spreads the load, and keeps each page in the memory of one node.
func (c *Client) ordered(addresses []string, at Position, pages int) ([]*node, error) {
	type scored struct {
		n     *node
		score float64
	}
	if len(addresses) == 1 {
		n, err := c.node(addresses[0])
		return []*node{n}, err
	}
	list := make([]scored, 0, 8)
	best := math.Inf(1)
	for _, a := range addresses {
		n, err := c.node(a)
		if err != nil {
			return nil, err
		}
		s := n.score(at, pages)
		best = min(best, s)
		list = append(list, scored{n, s})
	}
	for i := range list {
		if list[i].score <= 2*best+about {
			list[i].score = best
		}
	}
	slices.SortStableFunc(list, func(a, b scored) int { return cmp.Compare(a.score, b.score) })
	nodes := make([]*node, len(list))
	for i, s := range list {
		nodes[i] = s.n
	}
	return nodes, nil
}

// about is by how many seconds a node may be slower than another and count as quick as that.
const about = 300e-6

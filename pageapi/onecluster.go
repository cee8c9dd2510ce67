package pageapi

// This file keeps a client within one cluster. A stranger is a node of another cluster at an address that the client
// uses, such as a member that has founded its own cluster on a new disk.
//
//   - A client with several seed addresses asks them all before it chooses its cluster (chooseCluster).
//   - Each new connection may lead to a stranger, so the node is asked for its cluster again (refuseStranger).
//
// shardmap.go says when a client moves on to the successor of its cluster. A bound client judges nodes by their history
// instead; see fingerprint.go.

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
)

// wholeCluster strips the source and the branch from a cluster ID as nodes report it.
func wholeCluster(id string) string {
	whole, _, _ := strings.Cut(id, "/")
	return whole
}

// differ reports whether two IDs are known to be of different clusters. An empty ID is unknown.
func differ(a, b string) bool { return a != "" && b != "" && wholeCluster(a) != wholeCluster(b) }

// seedRank says how likely it is that a seed's cluster is the one that the user means.
type seedRank int

const (
	seedFailed  seedRank = iota // it sent no map
	seedNew                     // a single node whose source is unused, as after a start on an empty disk
	seedUnused                  // several nodes whose source is unused
	seedInUse                   // the source has a primary or a history
	seedIsBound                 // the client's fingerprint is from this cluster
)

// seedAnswer is what a seed says when it is asked for its map.
type seedAnswer struct {
	node     *node
	shardMap *pb.GetShardMapResponse // valid unless the rank is seedFailed
	rank     seedRank
}

func (c *Client) askSeed(ctx context.Context, n *node) seedAnswer {
	w, err := n.shardMap(ctx)
	answer := seedAnswer{node: n, shardMap: w}
	bound := c.bound.Load()
	switch {
	case err != nil:
		answer.rank = seedFailed
	case bound != nil && bound.want.Cluster == w.Cluster:
		answer.rank = seedIsBound
	case !w.SourceUnused:
		answer.rank = seedInUse
	case len(w.Nodes) > 1:
		answer.rank = seedUnused
	default:
		answer.rank = seedNew
	}
	return answer
}

// seedPatience is how long the other seeds are awaited while the answers so far may all be those of strangers.
const seedPatience = 2 * time.Second

// askSeeds returns the answers in the order of the seeds. That of a seed which took too long has no node.
func (c *Client) askSeeds(ctx context.Context, seeds []*node) []seedAnswer {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers := make([]seedAnswer, len(seeds))
	arrived := make(chan seedAnswer, len(seeds))
	for _, n := range seeds {
		if !c.goAsync(func() { arrived <- c.askSeed(ctx, n) }) {
			return answers
		}
	}
	var late <-chan time.Time
	best := seedFailed
	for range seeds {
		select {
		case answer := <-arrived:
			answers[slices.Index(seeds, answer.node)] = answer
			best = max(best, answer.rank)
		case <-late:
			return answers
		}
		if best > seedNew {
			late = time.After(mapPatience)
		} else {
			late = time.After(seedPatience)
		}
	}
	return answers
}

// chooseCluster gives a client with several seeds its first map, that of the first seed with the highest rank. It
// refuses to guess between two clusters that both have the source, unless a fingerprint will check the guess. If no seed
// answers, it leaves the error to the call that follows.
func (c *Client) chooseCluster(ctx context.Context) error {
	if c.shardMap.Load() != nil || len(*c.seeds.Load()) < 2 {
		return nil
	}
	seeds, err := c.seedNodes()
	if err != nil {
		return err
	}
	answers := c.askSeeds(ctx, seeds)
	best := slices.MaxFunc(answers, func(a, b seedAnswer) int { return int(a.rank - b.rank) })
	if best.rank == seedFailed {
		return nil
	}
	var avoided []*node
	for i, answer := range answers {
		stranger := answer.rank != seedFailed && differ(answer.shardMap.Cluster, best.shardMap.Cluster)
		if stranger && answer.rank == seedInUse && c.bound.Load() == nil {
			return Errorf(Invalid, "nodes %s and %s belong to different clusters; name only the nodes of one in --server",
				best.node.address, answer.node.address)
		}
		if stranger || answer.rank == seedFailed {
			avoided = append(avoided, seeds[i])
		}
	}
	if _, err := c.learnMap(ctx, best.node, best.shardMap, false); err != nil {
		return err
	}
	for _, n := range avoided {
		c.suspect(n)
	}
	return nil
}

// membership says which cluster the process behind a node's first so many connections belongs to.
type membership struct {
	dials   uint64
	cluster string
}

// sawCluster records the answer to a call that began after so many connections had been opened.
func (n *node) sawCluster(dials uint64, cluster string) {
	n.membership.Store(&membership{dials: max(dials, 1), cluster: cluster}) // a first call opens the first connection
}

// clusterOf returns the cluster of the process behind a node's connections. It asks only if one has been opened since.
func (n *node) clusterOf(ctx context.Context) (string, error) {
	dials := n.dials.Load()
	if last := n.membership.Load(); last != nil && last.dials == dials {
		return last.cluster, nil
	}
	// The client's own source may not exist there, or may have been removed.
	ctx = metadata.NewOutgoingContext(ctx, metadata.Pairs(SourceHeader, DefaultSource))
	w, err := n.pages.GetShardMap(ctx, &pb.GetShardMapRequest{})
	if err != nil {
		return "", err
	}
	n.sawCluster(dials, w.Cluster)
	return w.Cluster, nil
}

// refuseStranger returns a gRPC error unless a node belongs to the client's cluster, or to one to which the client moves.
func (c *Client) refuseStranger(ctx context.Context, n *node) error {
	own := c.clusterID()
	if own == "" || c.bound.Load() != nil {
		return nil
	}
	cluster, err := n.clusterOf(ctx)
	if err != nil || !differ(cluster, own) {
		return err
	}
	if _, err := c.fetchMap(ctx, n); err != nil {
		c.suspect(n)
		return status.Error(codes.Unavailable, errOtherCluster.Error())
	}
	return nil
}

// exchangeAsMember reads pages so that the answer is not a stranger's. The second check costs a request only if a
// connection was opened meanwhile.
func (c *Client) exchangeAsMember(s *pageStream, q *query, dst []byte) error {
	if err := c.refuseStranger(s.ctx, s.n); err != nil {
		return fromGRPC(s.n.address, err)
	}
	if err := s.exchange(q, dst); err != nil {
		return err
	}
	return fromGRPC(s.n.address, c.refuseStranger(s.ctx, s.n))
}

// callAsMember is like exchangeAsMember for a gRPC call. A stranger's errors do not count either.
func (c *Client) callAsMember(ctx context.Context, n *node, method string, call func() error) error {
	if method == pb.PageService_GetShardMap_FullMethodName { // learnMap judges the answer
		return call()
	}
	if c.bound.Load() != nil {
		return call()
	}
	if err := c.chooseCluster(ctx); err != nil {
		return toGRPC(err)
	}
	if n.conn.GetState() != connectivity.Ready { // a command must not be what opens a connection to a stranger
		n.membership.Store(nil)
	}
	if err := c.refuseStranger(ctx, n); err != nil {
		return err
	}
	outcome := call()
	if err := c.refuseStranger(ctx, n); err != nil {
		return err
	}
	return outcome
}

// memberOptions make all calls on a node's gRPC connection pass callAsMember. A stream stays on its connection.
func (c *Client) memberOptions(n *node) []grpc.DialOption {
	unary := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		return c.callAsMember(ctx, n, method, func() error { return invoke(ctx, method, req, reply, cc, opts...) })
	}
	stream := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		opts ...grpc.CallOption) (s grpc.ClientStream, err error) {
		err = c.callAsMember(ctx, n, method, func() (err error) {
			s, err = open(ctx, desc, cc, method, opts...)
			return err
		})
		return s, err
	}
	return []grpc.DialOption{grpc.WithChainUnaryInterceptor(unary), grpc.WithChainStreamInterceptor(stream)}
}

// lacksSourceAsStranger reports whether a node that does not know the client's source is a stranger, while the client's
// own cluster still answers.
func (c *Client) lacksSourceAsStranger(ctx context.Context, n *node) bool {
	own := c.clusterID()
	if own == "" {
		return false
	}
	cluster, err := n.clusterOf(ctx)
	return err == nil && differ(cluster, own) && c.answers(ctx, c.shardMap.Load(), own)
}

// unlessMoved returns the outcome of a snapshot's read, unless the client has moved on to another cluster without a
// fingerprint. The snapshot's position may mean another state there.
func (s *Snapshot) unlessMoved(outcome error) error {
	if s.client.bound.Load() == nil && differ(s.cluster, s.client.clusterID()) {
		return Errorf(Unavailable, "the cluster was replaced by another one during the read; run the command again")
	}
	return outcome
}

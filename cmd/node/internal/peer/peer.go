// Package peer is the client for calls to other nodes. It manages the connections, and converts protobuf messages to
// the node's types.
package peer

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"

	"everpage/cluster"
	"everpage/cluster/link"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Peers calls other nodes about one source.
type Peers struct {
	*connections
	source string
}

// connections has one connection to each node, for all sources.
type connections struct {
	dialer *link.Dialer
	mu     sync.Mutex
	conns  map[string]connection
	closed bool
}

type connection struct {
	*grpc.ClientConn
	limited *stallConn // the same connection
}

// New has no connections yet. Its calls are about the default source.
func New(dialer *link.Dialer) *Peers {
	return &Peers{&connections{dialer: dialer, conns: map[string]connection{}}, pageapi.DefaultSource}
}

// For returns Peers whose calls are about another source. They share the connections.
func (p *Peers) For(source string) *Peers { return &Peers{p.connections, source} }

// Separate returns Peers that share no connection with these. The caller closes them.
func (p *Peers) Separate() *Peers { return New(p.dialer) }

// peerHeader is the gRPC metadata key that marks the calls of a node, which has no role in a cluster without certificates.
const peerHeader = "everpage-peer"

// Called reports whether an incoming call says that it was made by Peers. Any client can say so, so it grants nothing.
func Called(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, peerHeader)) > 0
}

// sourceConn names a source in each call.
type sourceConn struct {
	conn   grpc.ClientConnInterface
	source string
}

func (c sourceConn) mark(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(pageapi.WithSource(ctx, c.source), peerHeader, "1")
}

func (c sourceConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	return c.conn.Invoke(c.mark(ctx), method, req, reply, opts...)
}

func (c sourceConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.conn.NewStream(c.mark(ctx), desc, method, opts...)
}

const (
	peerRetry   = 100 * time.Millisecond
	peerConnect = 2 * time.Second
	peerPing    = 10 * time.Second
	peerSilence = 5 * time.Second
)

// maxPeerMessage bounds what one message between nodes may have.
const maxPeerMessage = 64 << 20

// at is the service of the node at an address.
func (p *Peers) at(address string) (pb.NodeServiceClient, error) {
	c, err := p.conn(address)
	if err != nil {
		return nil, err
	}
	return pb.NewNodeServiceClient(c), nil
}

// Backup is the service around the object store of the node at an address. It uses Conn.
func (p *Peers) Backup(address string) (pb.BackupServiceClient, error) {
	c, err := p.Conn(address)
	if err != nil {
		return nil, err
	}
	return pb.NewBackupServiceClient(c), nil
}

// Conn is the connection to the node at an address, for passing on a client's request. Work such as a collection is
// silent for any length of time, so only keepalives and the client limit these calls.
func (p *Peers) Conn(address string) (grpc.ClientConnInterface, error) {
	c, err := p.connect(address)
	return sourceConn{c.ClientConn, p.source}, err
}

// conn is the connection for the node's own calls, which fail if they stall.
func (p *Peers) conn(address string) (grpc.ClientConnInterface, error) {
	c, err := p.connect(address)
	return sourceConn{c.limited, p.source}, err
}

func (p *Peers) connect(address string) (connection, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return connection{}, errors.New("the node is shutting down")
	}
	c, ok := p.conns[address]
	if !ok {
		var err error
		retry := backoff.DefaultConfig
		retry.BaseDelay, retry.MaxDelay = peerRetry, 10*peerRetry                                                                                                      // a peer that comes back is wanted at once
		c.ClientConn, err = grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(p.dialer.Dial), // which encrypts
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: peerConnect}),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: peerPing, Timeout: peerSilence}), // one that is paused answers nothing
			grpc.WithInitialWindowSize(1<<20), grpc.WithInitialConnWindowSize(4<<20), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxPeerMessage)))
		if err != nil {
			return connection{}, err
		}
		c.limited = limitStalls(c.ClientConn)
		p.conns[address] = c
	}
	return c, nil
}

// Close ends all connections, and what goes over them.
func (p *Peers) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	var errs []error
	for _, c := range p.conns {
		errs = append(errs, c.Close())
	}
	return errors.Join(errs...)
}

// Join implements cluster.Peers.
func (p *Peers) Join(ctx context.Context, address string, r cluster.JoinRequest) (cluster.JoinAnswer, error) {
	c, err := p.at(address)
	if err != nil {
		return cluster.JoinAnswer{}, err
	}
	a, err := c.Join(ctx, &pb.JoinRequest{
		Id: r.ID, Name: r.Name, Cluster: r.Cluster, ClusterId: r.ClusterID, PageAddress: r.Page, RaftAddress: r.Raft, GossipAddress: r.Gossip, Zone: r.Zone,
		Format: r.Format, SegmentBlocks: r.SegmentBlocks, Proof: r.Proof, Forwarded: r.Forwarded, Secrets: r.Secrets,
	})
	if err != nil {
		return cluster.JoinAnswer{}, pageapi.CallError(address, err)
	}
	return cluster.JoinAnswer{
		Cluster: a.Cluster, ClusterID: a.ClusterId, Shards: a.Shards, SegmentBlocks: a.SegmentBlocks, Format: a.Format, Gossip: a.GossipAddresses,
		Refused: a.Refused, Removed: a.Removed,
	}, nil
}

// Propose implements cluster.Peers.
func (p *Peers) Propose(ctx context.Context, address string, entry []byte, forwarded bool) (cluster.Outcome, error) {
	c, err := p.at(address)
	if err != nil {
		return cluster.Outcome{}, err
	}
	a, err := c.Propose(ctx, &pb.ProposeRequest{Command: entry, Forwarded: forwarded})
	if err != nil {
		return cluster.Outcome{}, pageapi.CallError(address, err)
	}
	return cluster.Outcome{Index: a.Index, Result: a.Result, Refused: a.Refused}, nil
}

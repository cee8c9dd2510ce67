package pageapi

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/cluster/link"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// This file has the calls of "everpage primary". Those that need a majority move on from a node that has none.

// The limits of the period of the primary lock.
const (
	MinLockPeriod = 2 * time.Second
	MaxLockPeriod = time.Hour
)

const (
	// SeedRole is the role with which the nodes take the base backup of a new database. It is dropped afterwards.
	SeedRole = "everpage_seed"
)

// The times that one node may take before another is asked as well.
const (
	lockPatience  = 400 * time.Millisecond
	watchPatience = 3 * time.Second
)

// WatchPrimary returns what an agent needs for its next step. With req.Known, it waits a moment for a change.
func (c *Client) WatchPrimary(ctx context.Context, req *pb.WatchPrimaryRequest) (*pb.PrimaryView, error) {
	return onAnyNode(ctx, c, watchPatience, pb.AdminServiceClient.WatchPrimary, req)
}

// HoldLock renews the primary lock, or acquires it without a take-over.
func (c *Client) HoldLock(ctx context.Context, req *pb.HoldLockRequest) (*pb.HoldLockResponse, error) {
	return onAnyNode(ctx, c, lockPatience, pb.AdminServiceClient.HoldLock, req)
}

// ReleaseLock frees the primary lock.
func (c *Client) ReleaseLock(ctx context.Context, req *pb.ReleaseLockRequest) error {
	_, err := onAnyNode(ctx, c, lockPatience, pb.AdminServiceClient.ReleaseLock, req)
	return err
}

// ErrNoCertificates indicates that the cluster runs without certificates.
var ErrNoCertificates = errors.New("the cluster has no certificates")

// IssueServerCertificate returns a certificate for the primary's server.
func (c *Client) IssueServerCertificate(ctx context.Context, req *pb.IssueEndpointCertificateRequest) (*pb.IssueCertificateResponse, error) {
	resp, err := onAnyNode(ctx, c, lockPatience, pb.AdminServiceClient.IssueServerCertificate, req)
	if err == nil && len(resp.Certificate) == 0 {
		return nil, ErrNoCertificates
	}
	return resp, err
}

// ListAuthorities returns the cluster's trusted certificate authorities, in DER.
func (c *Client) ListAuthorities(ctx context.Context) ([][]byte, error) {
	resp, err := onAnyNode(ctx, c, lockPatience, pb.AdminServiceClient.ListAuthorities, &pb.ListAuthoritiesRequest{})
	return resp.GetAuthorities(), err
}

// adminMethod is a method expression of the admin service.
type adminMethod[Request, Response any] = func(pb.AdminServiceClient, context.Context, *Request, ...grpc.CallOption) (*Response, error)

// onAnyNode is firstAdmin for all nodes that the client knows.
func onAnyNode[Request, Response any](ctx context.Context, c *Client, patience time.Duration,
	method adminMethod[Request, Response], req *Request) (*Response, error) {
	if _, err := c.Map(ctx); err != nil {
		return nil, err
	}
	nodes, err := c.seedNodes()
	if err != nil {
		return nil, err
	}
	return firstAdmin(ctx, c, nodes, patience, method, req)
}

// firstAdmin is firstOf for a call of the admin service, which may be carried out several times.
func firstAdmin[Request, Response any](ctx context.Context, c *Client, nodes []*node, patience time.Duration,
	method adminMethod[Request, Response], req *Request) (*Response, error) {
	return firstOf(c, ctx, nodes, patience, func(ctx context.Context, n *node) (*Response, error) {
		resp, err := method(pb.NewAdminServiceClient(n.conn), ctx, req)
		return resp, fromGRPC(n.address, err)
	})
}

// RedeemPrimaryToken asks one node for a certificate. It is no method of Client, which needs one for the shard map.
func RedeemPrimaryToken(ctx context.Context, dialer *link.Dialer, address string, req *pb.RedeemPrimaryTokenRequest) (*pb.IssueCertificateResponse, error) {
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(dialer.Dial))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := pb.NewAdminServiceClient(conn).RedeemPrimaryToken(ctx, req)
	return resp, fromGRPC(address, err)
}

// AdoptServers makes a new client ask all nodes that another one knows.
func (c *Client) AdoptServers(other *Client) {
	nodes, _ := other.seedNodes() // it fails only once that is closed
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.address)
	}
	if len(addresses) > 0 {
		_ = c.SetServers(addresses) // they were valid
	}
}

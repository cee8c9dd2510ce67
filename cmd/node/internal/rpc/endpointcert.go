package rpc

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// IssueEndpointCertificate implements pb.AdminServiceServer. Whoever gets one can pose as any SQL endpoint, so the caller
// must be able to read all sources already.
func (a *admin) IssueEndpointCertificate(ctx context.Context, r *pb.IssueEndpointCertificateRequest) (*pb.IssueCertificateResponse, error) {
	who := pageapi.Caller(ctx)
	if who.Limited() {
		return nil, status.Errorf(codes.PermissionDenied, "%s is limited to sources, and so gets no certificate for an SQL endpoint", who)
	}
	secrets, err := a.n.secrets()
	if err != nil {
		return nil, err
	}
	public, err := pki.RequestedKey(r.Request)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "invalid certificate request: %v", err)
	}
	hosts := r.Hosts
	if who.Role == pki.Reader { // a stock gRPC client may know a node by its name alone
		for _, n := range a.n.cluster.State().Nodes {
			hosts = slices.DeleteFunc(hosts, func(host string) bool { return strings.EqualFold(host, n.Name) })
		}
	}
	now := time.Now()
	c, err := secrets.IssueEndpoint(hosts, public, now)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return &pb.IssueCertificateResponse{Certificate: c.Raw, Authorities: secrets.Trusted(now)}, nil
}

// ListAuthorities implements pb.AdminServiceServer.
func (a *admin) ListAuthorities(context.Context, *pb.ListAuthoritiesRequest) (*pb.ListAuthoritiesResponse, error) {
	secrets, err := a.n.secrets()
	if err != nil {
		return nil, err
	}
	return &pb.ListAuthoritiesResponse{Authorities: secrets.Trusted(time.Now())}, nil
}

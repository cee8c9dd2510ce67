package rpc

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// A token of "everpage primary" is recorded as a certificate whose serial is the hash of its secret.

// redeemedLife is that of a certificate for a token. A machine renews it after half of that.
const redeemedLife = 7 * 24 * time.Hour

// MakePrimaryToken implements pb.AdminServiceServer.
func (a *admin) MakePrimaryToken(ctx context.Context, req *pb.MakePrimaryTokenRequest) (*pb.MakeTokenResponse, error) {
	secrets, err := a.n.secrets()
	if err != nil {
		return nil, err
	}
	if req.Name == "" || len(req.Name) > 64 {
		return nil, status.Error(codes.InvalidArgument, "a token requires a name of at most 64 bytes")
	}
	if err := a.n.addEmptySource(ctx, req.Source); err != nil {
		return nil, err
	}
	if err := a.n.checkLimit(ctx, pki.Identity{Role: pki.Primary, Sources: []string{req.Source}}); err != nil {
		return nil, err
	}
	now := time.Now()
	token := secrets.NewLastingToken(now)
	listed := command.Certificate{Serial: token.Hash(), Name: req.Name, Role: string(pki.Primary), Expires: now.Add(longestLife).Unix(), Sources: req.Source}
	if a.n.cluster.State().Format >= fsm.SenderFormat {
		listed.Authority = pki.Fingerprint(secrets.Authorities[0].Certificate)
	}
	if err := a.n.recordCertificate(ctx, listed); err != nil {
		return nil, adminError(err)
	}
	return &pb.MakeTokenResponse{Token: token.String()}, nil
}

// addEmptySource creates a source without a primary, unless it exists.
func (n *Services) addEmptySource(ctx context.Context, name string) error {
	if err := command.CheckSourceName(name); err != nil {
		return status.Error(codes.InvalidArgument, err.Error())
	}
	if err := n.cluster.ReadBarrier(ctx); err != nil {
		return adminError(err)
	}
	if _, exists := n.cluster.State().FindSource(name); exists {
		return nil
	}
	return adminError(n.follow.Attacher.AddEmptySource(ctx, name))
}

// RedeemPrimaryToken implements pb.AdminServiceServer. Anybody can call it, so it adds nothing to the Raft log.
func (a *admin) RedeemPrimaryToken(ctx context.Context, req *pb.RedeemPrimaryTokenRequest) (*pb.IssueCertificateResponse, error) {
	secrets, err := a.n.secrets()
	if err != nil {
		return nil, err
	}
	hash := pki.HashToken(req.Secret)
	isToken := func(c command.Certificate) bool { return c.Serial == hash && c.Role == string(pki.Primary) }
	waiting, cancel := context.WithTimeout(ctx, tokenWait) // another node may just have made it
	defer cancel()
	s, err := a.n.cluster.Until(waiting, func(s *cluster.State) bool { return slices.ContainsFunc(s.Security.Certificates, isToken) })
	if err != nil {
		return nil, status.Error(codes.PermissionDenied, `this cluster has not made the token for a primary; run "everpage cert token NAME" to create one`)
	}
	token := s.Security.Certificates[slices.IndexFunc(s.Security.Certificates, isToken)]
	now := time.Now()
	if token.Revoked || now.Unix() > token.Expires {
		return nil, status.Errorf(codes.PermissionDenied, "the token %q was revoked, or has expired", token.Name)
	}
	public, err := pki.RequestedKey(req.Request)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "invalid certificate request: %v", err)
	}
	issued, err := secrets.Authorities[0].IssueFor(pki.OfToken(pki.Primary, token.Name, token.Sources, token.Serial), public, redeemedLife, now)
	if err != nil {
		return nil, err
	}
	return &pb.IssueCertificateResponse{Certificate: issued.Raw, Authorities: secrets.Trusted(now)}, nil
}

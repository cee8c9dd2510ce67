package rpc

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi"
	"everpage/pageapi/access"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// audit logs what was changed and what was refused, with who it was. What was asked for is not logged: it may have passwords.
func (s *Server) audit(who pki.Identity, from net.Addr, method string, err error) {
	where := from.String()
	if from.Network() == "unix" {
		where = "this machine"
	}
	log := s.log
	_, refused := errors.AsType[*access.DeniedError](err)
	if refused || (err != nil && who.Role == pki.Nobody) {
		log = s.strangers
	}
	method, source, named := strings.Cut(method, " ")
	log = log.With("part", "audit", "who", who.String(), "from", where, "call", method)
	if named {
		log = log.With("source", source)
	}
	switch {
	case refused:
		log.Warn("refused", "reason", err)
	case err != nil:
		log.Info("failed", "error", err)
	default:
		log.Info("done")
	}
}

// secrets are the node's, for what needs them.
func (n *Services) secrets() (*pki.Secrets, error) {
	if s := n.opt.Keys.Secrets(); s != nil {
		return s, nil
	}
	return nil, status.Error(codes.FailedPrecondition, `this cluster has no certificates; run "everpage cert init" to create them`)
}

// FetchSecrets implements pb.NodeServiceServer.
func (s *nodeService) FetchSecrets(ctx context.Context, r *pb.FetchSecretsRequest) (*pb.FetchSecretsResponse, error) {
	secrets, err := s.n.secrets()
	if err != nil {
		return nil, err
	}
	who := pageapi.Caller(ctx)
	if who.Role == pki.Node && s.n.cluster.State().NodeNamed(who.Name) == nil {
		return nil, status.Error(codes.PermissionDenied, "node "+who.Name+" is no longer a member of this cluster")
	}
	if who.Role == pki.Nobody {
		if r.Token == "" || r.By == "" {
			return nil, status.Error(codes.PermissionDenied, `a new node requires a join token; run "everpage node token" to create one`)
		}
		hash := pki.HashToken(r.Token)
		if err := s.n.knowsToken(ctx, hash); err != nil {
			return nil, err
		}
		if _, err := s.n.cluster.Propose(ctx, &command.UseToken{Hash: hash, By: r.By, Now: time.Now().Unix()}); err != nil {
			return nil, adminError(err)
		}
	}
	b, err := secrets.Encode()
	return &pb.FetchSecretsResponse{Secrets: b}, err
}

// knowsToken fails if the cluster made no such token: anybody can invent some, and each would become an entry of the cluster's log. This node may hear a little later of
// one that another node made.
func (n *Services) knowsToken(ctx context.Context, hash string) error {
	ctx, cancel := context.WithTimeout(ctx, tokenWait)
	defer cancel()
	if _, err := n.cluster.Until(ctx, func(s *cluster.State) bool { return s.KnowsToken(hash) }); err != nil {
		return status.Error(codes.PermissionDenied, `the join token was not issued by this cluster; run "everpage node token" to create one`)
	}
	return nil
}

const (
	tokenWait    = 2 * time.Second
	tokenLife    = time.Hour
	lentLife     = 24 * time.Hour // of a certificate that is not listed
	longestLife  = 10 * 365 * 24 * time.Hour
	ordinaryLife = 365 * 24 * time.Hour
	leastKeep    = 10 * time.Minute // for which an old authority is trusted, so that the other nodes get to know the new one
)

// MakeToken implements pb.AdminServiceServer.
func (a *admin) MakeToken(ctx context.Context, r *pb.MakeTokenRequest) (*pb.MakeTokenResponse, error) {
	secrets, err := a.n.secrets()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	life := tokenLife
	if r.Seconds > 0 {
		life = time.Duration(min(r.Seconds, uint64(longestLife/time.Second))) * time.Second
	}
	token := secrets.NewToken(now)
	if _, err := a.n.cluster.Propose(ctx, &command.PutToken{Hash: token.Hash(), Expires: now.Add(life).Unix(), Nodes: int(r.Nodes)}); err != nil {
		return nil, adminError(err)
	}
	return &pb.MakeTokenResponse{Token: token.String()}, nil
}

// IssueCertificate implements pb.AdminServiceServer. Every caller can get a short-lived certificate for its own role, with
// which a command on a node's machine reaches the other nodes. It has the caller's limit, and expires with the caller's
// certificate.
func (a *admin) IssueCertificate(ctx context.Context, r *pb.IssueCertificateRequest) (*pb.IssueCertificateResponse, error) {
	secrets, err := a.n.secrets()
	if err != nil {
		return nil, err
	}
	who := pageapi.Caller(ctx)
	role, sources, may := who.Role, who.Sources, who.Role == pki.Admin || who.Role == pki.Owner
	if may {
		role = pki.Admin
	}
	lent := r.Name == "" && r.Role == "" && len(r.Sources) == 0
	if !lent {
		if !may {
			return nil, status.Error(codes.PermissionDenied, who.String()+" may not issue certificates: the admin role is required")
		}
		if r.Name == "" || len(r.Name) > 64 {
			return nil, status.Error(codes.InvalidArgument, "a certificate requires a name of at most 64 bytes")
		}
		if role, err = pki.ParseRole(r.Role); err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		sources = slices.Compact(slices.Sorted(slices.Values(r.Sources)))
		if (role == pki.Developer) != (r.Quota > 0) || r.Quota > fsm.MaxNamed {
			return nil, status.Errorf(codes.InvalidArgument, "the role developer requires a quota of 1 to %d branches, and no other role has one", fsm.MaxNamed)
		}
		if err := a.n.checkLimit(ctx, pki.Identity{Role: role, Sources: sources}); err != nil {
			return nil, err
		}
	}
	public, err := pki.RequestedKey(r.Request)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "invalid certificate request: %v", err)
	}
	now, life, subject := time.Now(), ordinaryLife, pki.Identity{Name: r.Name}
	if r.Seconds > 0 {
		life = time.Duration(min(r.Seconds, uint64(longestLife/time.Second))) * time.Second
	}
	if lent {
		life, subject = min(life, lentLife), who
	}
	subject.Role, subject.Sources = role, sources
	c, err := secrets.Authorities[0].IssueFor(subject, public, life, now)
	if err != nil {
		return nil, err
	}
	if !lent {
		listed := command.Certificate{
			Serial:  pki.Serial(c),
			Name:    r.Name,
			Role:    string(role),
			Expires: c.NotAfter.Unix(),
			Sources: strings.Join(sources, " "),
			Quota:   int(r.Quota),
		}
		if err := a.n.recordCertificate(ctx, listed); err != nil {
			return nil, adminError(err)
		}
	}
	return &pb.IssueCertificateResponse{Certificate: c.Raw, Authorities: secrets.Trusted(now)}, nil
}

// recordCertificate also drops the records of expired certificates. It discounts what the clock has jumped ahead, because
// a revoked certificate without a record would be accepted again once the clock is corrected.
func (n *Services) recordCertificate(ctx context.Context, c command.Certificate) error {
	_, err := n.cluster.Propose(ctx, &command.PutCertificate{Certificate: c, Now: n.opt.Journal.Now(longestLife).Unix()})
	return err
}

// ListCertificates implements pb.AdminServiceServer.
func (a *admin) ListCertificates(context.Context, *pb.ListCertificatesRequest) (*pb.ListCertificatesResponse, error) {
	resp := &pb.ListCertificatesResponse{}
	for _, c := range a.n.cluster.State().Security.Certificates {
		if secrets := a.n.opt.Keys.Secrets(); secrets != nil && c.Role == string(pki.Primary) {
			c.Expires = secrets.EndOfToken(c.Authority, time.Unix(c.Expires, 0)).Unix()
		}
		resp.Certificates = append(resp.Certificates, &pb.Certificate{
			Serial: c.Serial, Name: c.Name, Role: c.Role, Expires: c.Expires, Revoked: c.Revoked, Sources: strings.Fields(c.Sources), Quota: uint32(c.Quota),
		})
	}
	return resp, nil
}

// RevokeCertificate implements pb.AdminServiceServer.
func (a *admin) RevokeCertificate(ctx context.Context, r *pb.RevokeCertificateRequest) (*pb.RevokeCertificateResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	c, state := &command.RevokeCertificate{Serial: r.Serial, Name: r.Name}, a.n.cluster.State()
	if slices.ContainsFunc(state.Security.Certificates, func(x command.Certificate) bool {
		return x.Quota > 0 && (x.Serial == r.Serial || x.Name == r.Name)
	}) {
		c.CloseAt = time.Now().Unix()
	}
	_, err := a.n.cluster.Propose(ctx, c)
	return &pb.RevokeCertificateResponse{}, adminError(err)
}

// RotateSecrets implements pb.AdminServiceServer. In a cluster without certificates it makes the first.
func (a *admin) RotateSecrets(ctx context.Context, r *pb.RotateSecretsRequest) (*pb.RotateSecretsResponse, error) {
	now, name := time.Now(), a.n.opt.ClusterName
	if err := a.n.opt.Keys.ResolvePending(ctx, a.n.cluster); err != nil {
		return nil, adminError(err)
	}
	current := a.n.opt.Keys.Secrets()
	var next *pki.Secrets
	var err error
	switch {
	case r.First && a.n.cluster.State().Security.Secrets > 0:
		return nil, status.Error(codes.FailedPrecondition, "this cluster already has certificates")
	case current == nil && a.n.cluster.State().Security.Secrets > 0:
		return nil, status.Error(codes.FailedPrecondition, "this node does not have the cluster's certificates yet; try another node")
	case current == nil:
		next, err = pki.NewSecrets(name, now)
	case r.Authority:
		keep := time.Duration(min(r.KeepSeconds, uint64(longestLife/time.Second))) * time.Second
		next, err = current.RotateAuthority(name, max(keep, leastKeep), now)
	default:
		next = current.RotateKeys()
	}
	if err == nil {
		err = a.n.opt.Keys.Change(ctx, a.n.cluster, next)
	}
	if err != nil {
		return nil, adminError(err)
	}
	return &pb.RotateSecretsResponse{Version: next.Version}, nil
}

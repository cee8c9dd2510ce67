package rpc

import (
	"context"
	"errors"
	"net"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/failover"
	"everpage/pageapi"
	"everpage/pageapi/access"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/walproto"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file converts the calls of "everpage primary" for package failover.

const (
	viewHold = time.Second // of one WatchPrimary; a node that stops waits for its calls
	viewPoll = 100 * time.Millisecond

	maxDirectories = 1000
	maxTenure      = 64
)

var roles = map[pb.WatchPrimaryRequest_Purpose]failover.Role{
	pb.WatchPrimaryRequest_PURPOSE_LOOK:  failover.Looking,
	pb.WatchPrimaryRequest_PURPOSE_WAIT:  failover.Waiting,
	pb.WatchPrimaryRequest_PURPOSE_LEAVE: failover.Leaving,
	pb.WatchPrimaryRequest_PURPOSE_HOLD:  failover.Holding,
}

var phases = map[failover.Phase]pb.PrimaryView_Phase{
	failover.Empty:      pb.PrimaryView_PHASE_EMPTY,
	failover.Managed:    pb.PrimaryView_PHASE_MANAGED,
	failover.Foreign:    pb.PrimaryView_PHASE_FOREIGN,
	failover.HandedOver: pb.PrimaryView_PHASE_HANDED_OVER,
}

var standings = map[command.LockStanding]pb.HoldLockResponse_Standing{
	command.LockHeld:     pb.HoldLockResponse_STANDING_HELD,
	command.LockWithheld: pb.HoldLockResponse_STANDING_WITHHELD,
	command.LockLost:     pb.HoldLockResponse_STANDING_LOST,
}

var successions = map[failover.Succession]pb.HoldLockResponse_Succession{
	failover.NoSuccessor: pb.HoldLockResponse_SUCCESSION_NONE,
	failover.OwnMachine:  pb.HoldLockResponse_SUCCESSION_OWN_MACHINE,
	failover.ReadySpare:  pb.HoldLockResponse_SUCCESSION_SPARE,
}

func agentFromWire(c *pb.PrimaryCopy) (command.PrimaryAgent, error) {
	address, err := stream.ParseAddress(c.GetAddress())
	if err != nil || address != c.GetAddress() || c.GetName() == "" || len(c.Name) > maxTakeOverHolder {
		return command.PrimaryAgent{}, status.Error(codes.InvalidArgument, "invalid name or address of an agent")
	}
	return command.PrimaryAgent{Name: pg.Text(c.Name), Address: address}, nil
}

func directoryFromWire(d *pb.PrimaryDirectory) failover.Directory {
	return failover.Directory{
		ID: d.GetId(), Shutdown: pg.LSN(d.GetShutdownLsn()), Cluster: d.GetCluster(), Timeline: d.GetTimeline(), Fork: pg.LSN(d.GetForkLsn()),
	}
}

// watcherFromWire also accepts a request without an agent, which only looks.
func watcherFromWire(req *pb.WatchPrimaryRequest) (who failover.Agent, err error) {
	if req.Copy == nil && req.Purpose == pb.WatchPrimaryRequest_PURPOSE_LOOK {
		return failover.Agent{SendsWAL: true}, nil
	}
	who.PrimaryAgent, err = agentFromWire(req.Copy)
	if err != nil {
		return who, err
	}
	if len(req.Directories) > maxDirectories {
		return who, status.Errorf(codes.InvalidArgument, "an agent can have at most %d directories", maxDirectories)
	}
	who.Role = roles[req.Purpose]
	who.SendsWAL = req.Copy.SendsWal
	who.Problem = pg.Text(req.Copy.Problem[:min(len(req.Copy.Problem), maxProblem)])
	for _, d := range req.Directories {
		if !datadir.TakeOverID.MatchString(d.Id) {
			return who, status.Error(codes.InvalidArgument, "invalid ID of a directory")
		}
		who.Directories = append(who.Directories, directoryFromWire(d))
	}
	return who, nil
}

func claimFromWire(c *pb.LockClaim) (failover.Claim, error) {
	who, err := agentFromWire(c.GetCopy())
	if err != nil {
		return failover.Claim{}, err
	}
	isPeriod := c.PeriodMs >= pageapi.MinLockPeriod.Milliseconds() && c.PeriodMs <= pageapi.MaxLockPeriod.Milliseconds()
	if c.Tenure == "" || len(c.Tenure) > maxTenure || !isPeriod {
		return failover.Claim{}, status.Error(codes.InvalidArgument, "invalid tenure or period of the primary lock")
	}
	return failover.Claim{PrimaryAgent: who, Tenure: c.Tenure, Period: time.Duration(c.PeriodMs) * time.Millisecond, SendsWAL: c.Copy.SendsWal}, nil
}

func viewToWire(v failover.View) *pb.PrimaryView {
	view := &pb.PrimaryView{
		Phase: phases[v.Phase], Followed: v.Followed, Resumable: v.Resumable, Replaced: v.Deletable, Deliver: v.Deliver, Awaited: v.Awaited,
		CarriedOut: v.CarriedOut, AcceptsWal: true, Configuration: v.Configuration, Starting: v.Starting,
	}
	if v.Holder != nil {
		view.Holder = &pb.PrimaryCopy{Name: v.Holder.Name, Address: v.Holder.Address}
	}
	for _, x := range v.Spares {
		view.Spares = append(view.Spares, &pb.PrimaryCopy{Name: x.Name, Address: x.Address, Problem: x.Problem, Forgotten: x.Forgotten})
	}
	if v.Refusal != nil {
		view.Refusal = pg.Text(v.Refusal.Error())
	}
	if o := v.Order; o.ID != "" {
		view.Order = &pb.FailoverOrder{Id: o.ID, Force: o.Force, Branch: o.Target.Branch, Lsn: uint64(o.Target.LSN)}
	}
	return view
}

// WatchPrimary implements pb.AdminServiceServer.
func (a *admin) WatchPrimary(ctx context.Context, req *pb.WatchPrimaryRequest) (*pb.PrimaryView, error) {
	who, err := watcherFromWire(req)
	if err != nil {
		return nil, err
	}
	if err := a.n.cluster.State().CheckPrimaryFormat(); err != nil {
		return nil, adminError(err)
	}
	if a.n.cluster.Source("").Leader() == "" { // the client tries another node
		return nil, adminError(cluster.ErrNoLeader)
	}
	if req.Known == nil {
		if err := a.n.cluster.ReadBarrier(ctx); err != nil {
			return nil, adminError(err)
		}
	}
	if err := a.n.failover.Report(ctx, who); err != nil {
		return nil, adminError(err)
	}
	view := a.n.awaitOtherView(ctx, who, req.Known)
	if who.Role == failover.Holding {
		view.Unreachable = a.n.failover.WhyUnreachable(ctx)
	}
	return view, nil
}

// awaitOtherView waits a moment for another view than a known one, which may be nil.
func (n *Services) awaitOtherView(ctx context.Context, who failover.Agent, known *pb.PrimaryView) *pb.PrimaryView {
	if known != nil {
		known.Unreachable = ""
	}
	ctx, cancel := context.WithTimeout(ctx, viewHold)
	defer cancel()
	for {
		s, changed := n.cluster.Watch()
		view := viewToWire(n.failover.View(s, who))
		if known == nil || !proto.Equal(view, known) {
			return view
		}
		select {
		case <-ctx.Done():
			return view
		case <-changed:
		case <-time.After(viewPoll):
		}
	}
}

// HoldLock implements pb.AdminServiceServer.
func (a *admin) HoldLock(ctx context.Context, req *pb.HoldLockRequest) (*pb.HoldLockResponse, error) {
	claim, err := claimFromWire(req.Claim)
	if err != nil {
		return nil, err
	}
	directory := directoryFromWire(req.Directory)
	if datadir.TakeOverID.MatchString(directory.ID) == (req.Seed != 0) {
		return nil, status.Error(codes.InvalidArgument, "the primary lock requires either a directory or a seed")
	}
	directory.Starting = req.Starting
	directory.SilentPart = pg.Text(req.SilentPart[:min(len(req.SilentPart), maxProblem)])
	standing, ordered, err := a.n.failover.HoldLock(ctx, claim, directory, req.Seed)
	return &pb.HoldLockResponse{Standing: standings[standing], Ordered: ordered, Succession: successions[a.n.failover.Succession()]}, adminError(err)
}

// ReleaseLock implements pb.AdminServiceServer.
func (a *admin) ReleaseLock(ctx context.Context, req *pb.ReleaseLockRequest) (*pb.ReleaseLockResponse, error) {
	if len(req.Tenure) > maxTenure {
		return nil, status.Error(codes.InvalidArgument, "invalid tenure of the primary lock")
	}
	return &pb.ReleaseLockResponse{}, adminError(a.n.failover.ReleaseLock(ctx, req.Tenure, pg.LSN(req.ShutdownLsn)))
}

// AttachHolder implements pb.AdminServiceServer.
func (a *admin) AttachHolder(ctx context.Context, req *pb.AttachHolderRequest) (*pb.AttachHolderResponse, error) {
	if err := a.n.failover.AttachSeed(ctx, req.Tenure, req.Password); err != nil {
		return nil, adminError(err)
	}
	s := a.n.cluster.State()
	retention := &command.SetRetention{Retention: s.Retention, Bytes: s.RetentionBytes}
	if *retention == (command.SetRetention{}) && !s.RetentionSet && !a.n.opt.DeclaresRetention {
		retention.Retention = firstRetention
		if _, err := a.n.cluster.Propose(ctx, retention); err != nil {
			return nil, adminError(err)
		}
	}
	return &pb.AttachHolderResponse{Retention: retention.String()}, nil
}

// firstRetention applies to a new database whose source has none. Its history would otherwise grow until the nodes are full.
const firstRetention = 7 * 24 * time.Hour

// IssueServerCertificate implements pb.AdminServiceServer.
func (a *admin) IssueServerCertificate(_ context.Context, req *pb.IssueEndpointCertificateRequest) (*pb.IssueCertificateResponse, error) {
	secrets := a.n.opt.Keys.Secrets()
	if secrets == nil {
		return &pb.IssueCertificateResponse{}, nil
	}
	public, err := pki.RequestedKey(req.Request)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "invalid certificate request: %v", err)
	}
	issued, err := secrets.IssueServer(req.Hosts, public, time.Now())
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return &pb.IssueCertificateResponse{Certificate: issued.Raw}, nil
}

// HandOver implements pb.AdminServiceServer.
func (a *admin) HandOver(ctx context.Context, req *pb.HandOverRequest) (*pb.HandOverResponse, error) {
	return &pb.HandOverResponse{}, adminError(a.n.failover.HandOver(ctx, req.Cancel, req.Force))
}

// ConfirmRecovery implements pb.AdminServiceServer.
func (a *admin) ConfirmRecovery(ctx context.Context, _ *pb.ConfirmRecoveryRequest) (*pb.ConfirmRecoveryResponse, error) {
	return &pb.ConfirmRecoveryResponse{}, adminError(a.n.failover.ConfirmRecovery(ctx))
}

// OrderFailover implements pb.AdminServiceServer.
func (a *admin) OrderFailover(ctx context.Context, req *pb.OrderFailoverRequest) (*pb.OrderFailoverResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	if req.Suspend {
		return &pb.OrderFailoverResponse{}, adminError(a.n.failover.Suspend(ctx, true))
	}
	if req.Order == nil && a.n.cluster.State().Primary.Suspended {
		if err := a.n.failover.Suspend(ctx, false); err != nil {
			return nil, adminError(err)
		}
	}
	order, err := a.n.orderFromWire(ctx, req.Order)
	if err != nil {
		return nil, err
	}
	return &pb.OrderFailoverResponse{}, adminError(a.n.failover.Order(ctx, order))
}

func (n *Services) orderFromWire(ctx context.Context, o *pb.FailoverOrder) (command.Order, error) {
	switch {
	case o == nil:
		return command.Order{}, nil
	case o.Id == "" || len(o.Id) > maxTenure:
		return command.Order{}, status.Error(codes.InvalidArgument, "invalid ID of an order")
	case o.Lsn == 0:
		return command.Order{ID: o.Id, Force: o.Force, DiscardUnlogged: o.DiscardUnlogged, To: o.To}, nil
	}
	at, err := n.pages.Position(ctx, pageapi.Position{Branch: o.Branch, LSN: pg.LSN(o.Lsn)}, resolveWait)
	if err != nil {
		return command.Order{}, pageapi.StatusError(err)
	}
	return command.Order{ID: o.Id, Force: true, To: o.To, Target: command.Position{Branch: at.Branch, LSN: at.LSN}}, nil
}

// PrimaryStatus returns nil unless "everpage primary" runs the source's primary, or is about to.
func (n *Services) PrimaryStatus(s *cluster.State) *pb.PrimaryStatus {
	p := s.Primary
	isInvolved := fsm.IsManaged(s) || fsm.IsHandedOver(s) || p.Recovery != nil || p.Lock.Tenure != "" || len(p.Spares) > 0
	if n.objects.ReadOnly() || !isInvolved {
		return nil
	}
	st := &pb.PrimaryStatus{
		View: viewToWire(n.failover.View(s, failover.Agent{SendsWAL: true})), Setting: p.Quorum.String(), QuorumChanges: len(p.Former) > 0,
		SendsWal: s.Follow.Sender != "", Suspended: p.Suspended, SilentPart: n.failover.SilentPart(s),
	}
	if _, progress := n.follow.SenderProgress(); progress != nil {
		st.OverriddenWalLevel = progress.OverriddenWALLevel
	}
	describeKept(st, fsm.KeptOf(s))
	if p.Last.From != "" {
		st.Last = &pb.Failover{From: p.Last.From, To: p.Last.To, BeganUs: p.Last.BeganUS, Planned: p.Last.Planned}
	}
	return st
}

// acceptWAL serves a connection of package walproto. Whoever may hold the lock of a source may send its WAL.
func (s *Server) acceptWAL(ctx context.Context, raw net.Conn, who pki.Identity) {
	refusal := access.Check(who, "AdminService/HoldLock")
	if refusal != nil {
		s.audit(who, raw.RemoteAddr(), "sending WAL", refusal)
		walproto.Refuse(raw, walproto.Refusal{Reason: refusal.Error()})
		return
	}
	conn, hello, err := walproto.Accept(raw)
	if err != nil {
		return
	}
	_ = raw.SetDeadline(time.Time{}) // it was for the greeting
	err = s.routeWAL(ctx, conn, hello, who)
	walproto.Refuse(raw, walproto.Refusal{Reason: err.Error(), Final: errors.Is(err, failover.ErrReplaced)})
}

// routeWAL always returns an error.
func (s *Server) routeWAL(ctx context.Context, conn *walproto.Conn, hello *walproto.Hello, who pki.Identity) error {
	source, err := choose(s.cluster.State(), who, hello.Source, access.OneSource)
	if err != nil {
		return err
	}
	x := s.hosted.get(source.ID)
	switch {
	case source.isBranch:
		return errors.New("a branch takes no WAL from a mount")
	case x.services == nil:
		return s.whyNotHere(source.SourceInfo, x)
	case source.ID != "":
		if !x.hold() {
			return errStarting
		}
		defer x.holders.Done()
		ctx = x.ctx
	}
	return x.services.failover.AcceptWAL(ctx, conn, hello, who.Check)
}

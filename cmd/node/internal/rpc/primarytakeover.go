package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/succession"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file coordinates an unattended take-over. Raft has the quorums of the old primary, and only confirmed commits count,
// so no node asks that server anything. Only a primary that was handed over is assessed as for "everpage restore".

// fenceGrace is how long the other nodes may take to confirm the fence, once enough have.
const fenceGrace = 300 * time.Millisecond

const forceAdvice = `to accept that, run "everpage history fail-over --force"`

// checkUnattended returns why a copy cannot create the database or take over, if only some nodes respond.
func (n *Services) checkUnattended(s *cluster.State, responds func(command.Member) bool) error {
	if !n.hasBackup(s) {
		return errors.New("the nodes have no object store; start them with --store")
	}
	phase := n.primaryPhase(s)
	switch {
	case phase == pb.PrimaryView_PHASE_EMPTY, phase == pb.PrimaryView_PHASE_SEEDED, phase == pb.PrimaryView_PHASE_FOREIGN:
		return nil
	case s.Phase() == fsm.Detached || s.Follow.Kind != pg.KindPrimary:
		return errors.New(`the primary is detached; run "everpage attach CONNINFO"`)
	case n.checkKeepsLimit(s, s.Main) != nil:
		return errors.New(`the base backup is not in the object store yet; "everpage backup now" uploads it`)
	case s.Primary.Order.Force:
		return nil
	case phase == pb.PrimaryView_PHASE_HANDED_OVER && streamsDirectly(n.followProgress()):
		return errNoShutdown // an idle server that was restarted has written nothing since
	case phase == pb.PrimaryView_PHASE_HANDED_OVER:
		return n.checkShutDown(s, n.pages.Readable(s.Main))
	}
	if err := n.riskOfFailover(s, responds); err != nil {
		return fmt.Errorf("%w; %s", err, forceAdvice)
	}
	return nil
}

// riskOfFailover returns what a successor of a copy's primary could lose.
func (n *Services) riskOfFailover(s *cluster.State, responds func(command.Member) bool) error {
	if err := succession.QuorumsRisk(s.Primary, responds); err != nil {
		return err
	}
	old := mountedPrimaryOf(s)
	switch {
	case s.Phase() == fsm.Reimporting:
		return errors.New("the base backup of a new history is not complete, so the old primary alone has its latest pages")
	case old.Mount.Mismatch != "" && s.SameHistory(old.Branch, s.Main):
		return fmt.Errorf("the successor would get pages that may be wrong, because %s reports: %s", old.Holder, old.Mount.Mismatch)
	}
	if progress, _ := n.store.Progress(s.Main); progress.Unredone != nil {
		return errors.New("the nodes lack pages of the old primary, because they cannot redo some of its WAL; upgrade Everpage")
	}
	return nil
}

// nextQuorum returns the quorum that a primary should have. It keeps the present one if too few of the wanted nodes are alive.
func (n *Services) nextQuorum(s *cluster.State) command.Quorum {
	wanted := fsm.WantedQuorum(s, n.follow.Host.Direct)
	if succession.HasMajority(s.Primary.Quorum, n.isAlive) && !succession.HasMajority(wanted, n.isAlive) {
		return s.Primary.Quorum
	}
	return wanted
}

// takeOverUnattended is TakeOver for a request with a claim.
func (n *Services) takeOverUnattended(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	s, err := n.admitTakeOver(ctx, req)
	if err != nil {
		return nil, err
	}
	claim, err := n.claimFromWire(s, req.Claim)
	if err != nil {
		return nil, err
	}
	if req.Address != claim.Address || !req.Mount || !req.KeepsLimit || req.HasTarget != (s.Primary.Order.Target.LSN != 0) {
		return nil, status.Error(codes.FailedPrecondition, "the request does not suit an unattended take-over, or the present order")
	}
	if err := n.checkUnattended(s, n.isAlive); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	begin := &command.BeginTakeOver{FollowEpoch: s.Follow.Epoch, Address: req.Address, Claim: claim, Order: req.Order, Quorum: new(n.nextQuorum(s))}
	begin.TakeOver = command.TakeOver{ID: req.Id, Holder: req.Holder, BeganUS: time.Now().UnixMicro(), Unattended: s.SystemOf(0).SystemIdentifier}
	if n.primaryPhase(s) != pb.PrimaryView_PHASE_HANDED_OVER || s.Primary.Order.Force {
		return n.fence(ctx, s, req, begin, func() (*pb.TakeOverResponse, error) { return n.collectQuorums(ctx, req) })
	}

	before := succession.Assess(hostNames(s), n.askWitnesses(ctx, s, s.Nodes, "", nil))
	if err := n.checkHandOver(s, req, before); err != nil {
		return nil, adminError(follow.StateErrorf("%v", err))
	}
	return n.fence(ctx, s, req, begin, func() (*pb.TakeOverResponse, error) {
		resp, err := n.collectFences(ctx, req, before)
		if err == nil && pg.LSN(resp.EndLsn) != before.End {
			return nil, follow.StateErrorf("%v", errNoShutdown)
		}
		return resp, err
	})
}

func (n *Services) checkHandOver(s *cluster.State, req *pb.TakeOverRequest, a succession.Assessment) error {
	if a.PrimaryAnswers {
		return errNoShutdown
	}
	if a.Risk != nil {
		return fmt.Errorf("%w; %s", a.Risk, forceAdvice)
	}
	if err := n.checkTakeOver(s, req, a, mountedPrimaryOf(s)); err != nil {
		return err
	}
	return n.checkShutDown(s, a.End)
}

// collectQuorums waits until enough nodes are fenced, and returns the end of their WAL.
func (n *Services) collectQuorums(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	s := n.cluster.State()
	among := func(reports []succession.Report) func(command.Member) bool {
		return func(m command.Member) bool {
			return s.Node(m.ID) != nil && slices.ContainsFunc(reports, func(r succession.Report) bool { return r.Node == m.Name })
		}
	}
	enough := func(reports []succession.Report) bool {
		if fsm.IsManaged(s) && succession.QuorumsRisk(s.Primary, among(reports)) == nil {
			return true
		}
		isAwaited := func(node fsm.Node) bool {
			m := command.Member{ID: node.ID, Name: node.Name}
			return n.isAlive(m) && !among(reports)(m)
		}
		return !slices.ContainsFunc(s.Nodes, isAwaited)
	}
	reports := n.askWitnesses(ctx, s, s.Nodes, req.Id, enough)
	now := n.cluster.State()
	if now.TakeOvers.Pending.ID != req.Id || s.TakeOvers.Pending.ID != req.Id {
		return nil, errTakeOverEnded
	}
	if len(reports) == 0 {
		return nil, follow.StateErrorf("no node has confirmed the fence")
	}
	if err := n.checkUnattended(now, among(reports)); err != nil {
		return nil, follow.StateErrorf("%v", err)
	}
	end := s.Branch(0).Fork // the members of a new quorum may not have reached it
	for _, r := range reports {
		end = max(end, r.End)
	}
	resp := &pb.TakeOverResponse{Branch: s.Main, EndLsn: uint64(end), NodeSlots: n.follow.Slots.Known(), Address: req.Address}
	if shutdown := s.Primary.Shutdown; shutdown != 0 && !req.HasTarget && fsm.EndsWithCheckpoint(end, shutdown) {
		resp.Clean = true
		resp.ShutdownLsn = uint64(shutdown)
	}
	return resp, nil
}

// HandOver implements pb.AdminServiceServer.
func (a *admin) HandOver(ctx context.Context, req *pb.HandOverRequest) (*pb.HandOverResponse, error) {
	if err := a.n.cluster.State().CheckPrimaryFormat(); err != nil {
		return nil, adminError(err)
	}
	_, err := a.n.cluster.Propose(ctx, &command.SetHandOver{Cancel: req.Cancel})
	return &pb.HandOverResponse{}, adminError(err)
}

// OrderFailover implements pb.AdminServiceServer. It refuses an order that would only stop the primary.
func (a *admin) OrderFailover(ctx context.Context, req *pb.OrderFailoverRequest) (*pb.OrderFailoverResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	s := a.n.cluster.State()
	if err := s.CheckPrimaryFormat(); err != nil {
		return nil, adminError(err)
	}
	order, err := a.n.orderFromWire(ctx, s, req.Order)
	if err != nil {
		return nil, err
	}
	ordered := *s
	ordered.Primary.Order = order
	if err := a.n.checkUnattended(&ordered, a.n.isAlive); err != nil && order.ID != "" {
		return nil, status.Errorf(codes.FailedPrecondition, "the take-over would be refused: %v", err)
	}
	_, err = a.n.cluster.Propose(ctx, &command.SetOrder{Order: order, Epoch: s.TakeOvers.Epoch})
	return &pb.OrderFailoverResponse{}, adminError(err)
}

func (n *Services) orderFromWire(ctx context.Context, s *cluster.State, o *pb.FailoverOrder) (command.Order, error) {
	switch {
	case o == nil:
		return command.Order{}, nil
	case o.Id == "" || len(o.Id) > maxTenure:
		return command.Order{}, status.Error(codes.InvalidArgument, "invalid ID of an order")
	case o.Lsn == 0:
		return command.Order{ID: o.Id, Force: o.Force}, nil
	}
	at, err := n.pages.Position(ctx, pageapi.Position{Branch: o.Branch, LSN: pg.LSN(o.Lsn)}, resolveWait)
	if err != nil {
		return command.Order{}, pageapi.StatusError(err)
	}
	if !s.SameHistory(at.Branch, s.Main) || s.Named.Number(at.Branch) != nil {
		return command.Order{}, status.Errorf(codes.FailedPrecondition, "lineage %d is a branch or of another history, so the nodes would not follow a successor there", at.Branch)
	}
	return command.Order{ID: o.Id, Force: true, Target: command.Position{Branch: at.Branch, LSN: at.LSN}}, nil
}

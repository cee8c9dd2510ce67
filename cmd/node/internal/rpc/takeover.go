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
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/succession"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file coordinates a take-over. Any host of the source can, because the decisions are in Raft.

const (
	maxTakeOverHolder = 4096
	// takeOverQuorumWait ends before the client's timeout, after which that could not tell whether there is a fence.
	takeOverQuorumWait = 20 * time.Second
	// takeOverStoreWait bounds the wait for the object store. A lost primary must come back even while that is away.
	takeOverStoreWait = 5 * time.Second
)

// admitTakeOver checks a request, and returns a current state.
func (n *Services) admitTakeOver(ctx context.Context, req *pb.TakeOverRequest) (*cluster.State, error) {
	if !datadir.TakeOverID.MatchString(req.Id) || len(req.Holder) > maxTakeOverHolder {
		return nil, status.Error(codes.InvalidArgument, "invalid ID or holder of a take-over")
	}
	if address, _ := stream.ParseAddress(req.Address); address != req.Address {
		return nil, status.Error(codes.InvalidArgument, "invalid address of a successor")
	}
	syncing, cancel := context.WithTimeout(ctx, takeOverQuorumWait)
	defer cancel()
	if err := n.cluster.ReadBarrier(syncing); err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "a take-over requires a majority of the voters: %v", err)
	}
	s := n.cluster.State()
	if err := s.CheckTakeOver(); err != nil {
		return nil, adminError(err)
	}
	if req.Address != "" {
		if err := s.CheckSuccessorAddress(); err != nil {
			return nil, adminError(err)
		}
	}
	if req.KeepsLimit {
		if err := n.checkKeepsLimit(s, s.Main); err != nil {
			return nil, adminError(err)
		}
	}
	return s, nil
}

// assessUnfenced checks a request, and returns the evidence of the nodes with the state that it was asked in.
func (n *Services) assessUnfenced(ctx context.Context, req *pb.TakeOverRequest) (*cluster.State, succession.Assessment, error) {
	s, err := n.admitTakeOver(ctx, req)
	if err != nil {
		return nil, succession.Assessment{}, err
	}
	return s, succession.Assess(hostNames(s), n.askWitnesses(ctx, s, s.Nodes, "", nil)), nil
}

// CheckTakeOver implements pb.AdminServiceServer. It is meant for a planned move, so it assumes that the primary is shut
// down first.
func (a *admin) CheckTakeOver(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	s, now, err := a.n.assessUnfenced(ctx, req)
	if err != nil {
		return nil, err
	}
	old := mountedPrimaryOf(a.n.cluster.State())
	stopped := now.OnceStopped()
	if err := a.n.checkTakeOver(s, req, stopped, old); err != nil {
		return nil, adminError(err)
	}
	clean := old.IsMount() && !req.HasTarget && (now.PrimaryAnswers || old.Mount.Shutdown != 0)
	resp := a.n.describeTakeOver(s, req, now, clean)
	resp.Warnings = append(resp.Warnings, replacementWarnings(s, req)...)
	return resp, nil
}

// TakeOver assesses the evidence of the nodes twice: before the fence, so that a refusal disturbs nothing, and after
// it, which is the proof. FailedPrecondition means that no fence of this take-over remains.
func (a *admin) TakeOver(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	if req.Claim != nil {
		return a.n.takeOverUnattended(ctx, req)
	}
	if pageapi.Caller(ctx).Role == pki.Primary {
		return nil, errOnlyUnattended
	}
	s, before, err := a.n.assessUnfenced(ctx, req)
	if err != nil {
		return nil, err
	}
	if err := a.n.checkTakeOver(s, req, before, mountedPrimaryOf(a.n.cluster.State())); err != nil {
		return nil, adminError(err)
	}

	begin := &command.BeginTakeOver{FollowEpoch: s.Follow.Epoch, Address: req.Address}
	begin.TakeOver = command.TakeOver{ID: req.Id, Holder: req.Holder, BeganUS: time.Now().UnixMicro()}
	return a.n.fence(ctx, s, req, begin, func() (*pb.TakeOverResponse, error) { return a.n.collectFences(ctx, req, before) })
}

// fence begins a take-over that was checked in a state, and lifts its fence again if collect fails.
func (n *Services) fence(ctx context.Context, s *cluster.State, req *pb.TakeOverRequest, begin *command.BeginTakeOver,
	collect func() (*pb.TakeOverResponse, error)) (*pb.TakeOverResponse, error) {
	if _, err := n.cluster.Propose(ctx, begin); err != nil {
		return nil, adminError(err)
	}
	resp, err := collect()
	if err != nil {
		if _, liftErr := n.cluster.Propose(context.WithoutCancel(ctx), &command.RevokeTakeOver{ID: req.Id}); liftErr != nil {
			return nil, status.Errorf(codes.Unavailable, "%v; could not lift the fence: %v", err, liftErr)
		}
		for _, warning := range replacementWarnings(s, req) { // lifting the fence does not revive the earlier one
			err = fmt.Errorf("%w; nevertheless, %s", err, warning)
		}
		return nil, adminError(err)
	}
	resp.Warnings = append(resp.Warnings, replacementWarnings(s, req)...)
	n.releaseNeverStarted(ctx)
	return resp, nil
}

// replacementWarnings names the pending take-over of a state, which a request revokes.
func replacementWarnings(s *cluster.State, req *pb.TakeOverRequest) []string {
	replaced := s.TakeOvers.Pending
	if replaced.ID == "" || replaced.Holder == req.Holder {
		return nil
	}
	return []string{fmt.Sprintf("this replaces the take-over by %s, which will never be followed; "+
		"stop any server there, whose commits this directory lacks", replaced.Holder)}
}

// releaseNeverStarted ends the leases that fsm.NeverStarted describes. After a failure, the next take-over does.
func (n *Services) releaseNeverStarted(ctx context.Context) {
	s := n.cluster.State()
	var unused []uint64
	for _, l := range s.Leases {
		if fsm.NeverStarted(s, l.Mount.Mount) {
			unused = append(unused, l.Number)
		}
	}
	if len(unused) == 0 {
		return
	}
	if _, err := n.cluster.Propose(ctx, &command.EndLeases{Leases: unused}); err != nil {
		n.opt.Log.Warn("could not end the leases of directories that were never started", "leases", unused, "error", err)
	}
}

func hostNames(s *cluster.State) (names []string) {
	for _, node := range s.Nodes {
		names = append(names, node.Name)
	}
	return names
}

// collectFences waits for the fence on each node that responded before it, and returns the end of their WAL.
func (n *Services) collectFences(ctx context.Context, req *pb.TakeOverRequest, before succession.Assessment) (*pb.TakeOverResponse, error) {
	s := n.cluster.State()
	after := before
	if s.Follow.Conninfo != "" { // otherwise no node streams
		responsive := slices.DeleteFunc(slices.Clone(s.Nodes), func(node fsm.Node) bool { return slices.Contains(before.Silent, node.Name) })
		after = before.Confirm(hostNames(s), n.askWitnesses(ctx, s, responsive, req.Id, nil))
	}
	old := mountedPrimaryOf(n.cluster.State())
	confirmed := false
	switch {
	case req.HasTarget || after.PrimaryAnswers || !old.IsMount():
	case fsm.IsManaged(s) && s.Primary.Shutdown != 0: // a copy cannot resume its server behind the fence
		old.Mount.Shutdown, confirmed = s.Primary.Shutdown, true
	default:
		var shutdown pg.LSN
		shutdown, confirmed = n.confirmShutdown(ctx, old, req.Id)
		if confirmed {
			old.Mount.Shutdown = shutdown
		}
	}
	if n.cluster.State().TakeOvers.Pending.ID != req.Id {
		return nil, errTakeOverEnded
	}
	if err := n.checkTakeOver(s, req, after, old); err != nil {
		return nil, err
	}
	resp := n.describeTakeOver(s, req, after, confirmed && fsm.EndsWithCheckpoint(after.End, old.Mount.Shutdown))
	if resp.Clean {
		resp.ShutdownLsn = uint64(old.Mount.Shutdown)
	}
	return resp, nil
}

// describeTakeOver returns the response to a take-over that is not refused.
func (n *Services) describeTakeOver(s *cluster.State, req *pb.TakeOverRequest, a succession.Assessment, clean bool) *pb.TakeOverResponse {
	resp := &pb.TakeOverResponse{
		Branch: s.Main, EndLsn: uint64(a.End), PrimaryAnswers: a.PrimaryAnswers, Clean: clean,
		NodeSlots: n.follow.Slots.Known(), Address: req.Address,
	}
	if !clean {
		resp.Warnings = a.Caveats()
	}
	if a.Risk != nil {
		resp.Warnings = append(resp.Warnings, a.Risk.Error())
	}
	if req.KeepsLimit && req.Claim == nil && !a.WaitsForNodes() {
		resp.Warnings = append(resp.Warnings, fmt.Sprintf("commits do not wait for the nodes (%s), so the last ones would be lost "+
			"with this machine; name the nodes in that setting", a.Assumption()))
	}
	resp.Warnings = append(resp.Warnings, mismatchWarnings(s)...)
	if a.Setting != nil {
		resp.Setting = &a.Setting.Value
	}
	return resp
}

var errOnlyUnattended = status.Error(codes.PermissionDenied, `the role primary may only act on the take-overs of "everpage primary"`)

var errTakeOverEnded = follow.StateErrorf("the take-over was given back, or replaced by a later one")

// mountedPrimaryOf returns the lease of the primary that the nodes follow. It is zero unless that is a mount.
func mountedPrimaryOf(s *cluster.State) fsm.Lease {
	for _, l := range s.Leases {
		if fsm.OnFollowedTimeline(s, l.Mount.Mount, l.Branch) {
			return l
		}
	}
	return fsm.Lease{}
}

// undeliveredError says how the nodes get the rest of the WAL of a mounted primary that is shut down.
func undeliveredError(s *cluster.State, old fsm.Lease, end pg.LSN) error {
	steps := `start its server, wait until "everpage status" shows that the nodes stream, stop it again, and repeat this command`
	if earlier := s.TakeOvers.Pending.ID; earlier != "" {
		steps = `run "everpage history give-back ` + earlier + `", then ` + steps
	}
	return fmt.Errorf("%s was shut down at %s, but the nodes have its WAL only up to %s; to deliver the rest, %s "+
		"(if its disk was set back to a snapshot, they cannot take that WAL, and have confirmed none of its commits)", old.Holder, old.Mount.Shutdown, end, steps)
}

// checkTakeOver refuses a take-over that could lose commits without a target, or hold up a primary during a full copy.
// old is the result of mountedPrimaryOf.
func (n *Services) checkTakeOver(s *cluster.State, req *pb.TakeOverRequest, a succession.Assessment, old fsm.Lease) error {
	if a.PrimaryAnswers && !req.Mount {
		return follow.StateErrorf("the primary still answers, and its commits would wait until all pages are copied; stop it first, or add --mount")
	}
	risk := a.Risk
	switch {
	case s.Phase() == fsm.Detached:
		risk = errors.New("no primary is attached, so the history may have ended long ago")
	case s.Phase() == fsm.Reimporting:
		risk = errors.New("the base backup of a new history is not complete")
	case s.Follow.Kind != pg.KindPrimary:
		risk = errors.New("the server was not attached as a primary, so commits need not wait for the nodes")
	case n.objects.EndsEarly(s.Main):
		risk = errors.New(endsEarly)
	case risk == nil && old.Mount.Shutdown != 0 && old.Mount.Shutdown >= a.End:
		risk = undeliveredError(s, old, a.End)
	}
	if risk == nil || req.HasTarget {
		return nil
	}
	return follow.StateErrorf("a take-over could lose commits: %v; to accept the loss of all later commits, add --lsn %s",
		risk, max(a.End, n.pages.Readable(s.Main)))
}

// ConfirmTakeOver implements pb.AdminServiceServer.
func (a *admin) ConfirmTakeOver(ctx context.Context, req *pb.ConfirmTakeOverRequest) (*pb.TakeOverOutcome, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	outcome := a.n.awaitTakeOversStored(ctx)
	now := a.n.cluster.State().TakeOvers
	if now.Pending.ID != req.Id && !slices.Contains(now.Followed, req.Id) {
		return nil, adminError(errTakeOverEnded)
	}
	return outcome, nil
}

// GiveBack implements pb.AdminServiceServer.
func (a *admin) GiveBack(ctx context.Context, req *pb.GiveBackRequest) (*pb.TakeOverOutcome, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	s := a.n.cluster.State()
	known := slices.Concat([]string{s.TakeOvers.Pending.ID}, s.TakeOvers.Revoked, s.TakeOvers.Followed)
	mayExist := slices.Contains(known, req.Id) || (req.MayBeUnknown && s.AllKnow(fsm.TakeOverFormat))
	if !datadir.TakeOverID.MatchString(req.Id) || !mayExist {
		return nil, status.Errorf(codes.NotFound, `take-over %.40q does not exist; "everpage status" shows a pending one`, req.Id)
	}
	if pageapi.Caller(ctx).Role == pki.Primary && req.Id == s.TakeOvers.Pending.ID && fsm.IsAttendedPending(s) {
		return nil, errOnlyUnattended
	}
	if _, err := a.n.cluster.Propose(ctx, &command.RevokeTakeOver{ID: req.Id}); err != nil {
		return nil, adminError(err)
	}
	a.n.releaseNeverStarted(ctx)
	return a.n.awaitTakeOversStored(ctx), nil
}

func (n *Services) awaitTakeOversStored(ctx context.Context) *pb.TakeOverOutcome {
	takeOvers := n.cluster.State().TakeOvers
	outcome := &pb.TakeOverOutcome{Pending: takeOverToWire(takeOvers.Pending)}
	switch {
	case n.objects != nil:
		ctx, cancel := context.WithTimeout(ctx, takeOverStoreWait)
		defer cancel()
		if err := n.objects.AwaitTakeOvers(ctx, takeOvers.Epoch); err != nil {
			outcome.Unstored = pg.Text(err.Error())
		}
	case n.cluster.State().StoreMark != "":
		outcome.Unstored = "node " + n.opt.Node + " was started without the cluster's object store"
	}
	return outcome
}

func takeOverToWire(t command.TakeOver) *pb.PendingTakeOver {
	if t.ID == "" {
		return nil
	}
	return &pb.PendingTakeOver{Id: t.ID, Holder: t.Holder, BeganUs: t.BeganUS}
}

// AcceptServer implements pb.AdminServiceServer.
func (a *admin) AcceptServer(ctx context.Context, req *pb.AcceptServerRequest) (*pb.AttachResponse, error) {
	attached, err := a.n.follow.Attacher.Accept(ctx, req.Address, req.NewHistory)
	if err != nil {
		return nil, adminError(err)
	}
	return &pb.AttachResponse{Recorded: true, SegmentLsn: uint64(attached.Segment), Checks: a.n.checkLeftBehind(ctx, attached.Parting)}, nil
}

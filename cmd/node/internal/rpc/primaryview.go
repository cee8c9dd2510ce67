package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/succession"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file tells the copies of "everpage primary" how the source stands. A view may be stale: each step that follows from it
// is checked again in Raft, and what it calls replaced stays so.

const (
	viewHold = time.Second // of one WatchPrimary; a node that stops waits for its calls
	// A spare's report is recorded every spareRefresh, and counts for spareLife.
	spareRefresh = 10 * time.Second
	spareLife    = 30 * time.Second

	maxDirectories = 1000
)

// WatchPrimary implements pb.AdminServiceServer.
func (a *admin) WatchPrimary(ctx context.Context, req *pb.WatchPrimaryRequest) (*pb.PrimaryView, error) {
	if len(req.Directories) > maxDirectories {
		return nil, status.Errorf(codes.InvalidArgument, "a copy can have at most %d directories", maxDirectories)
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
	if err := a.n.recordSpare(ctx, req); err != nil {
		return nil, err
	}
	view := a.n.awaitOtherView(ctx, req)
	if req.Purpose == pb.WatchPrimaryRequest_PURPOSE_HOLD {
		view.Unreachable = a.n.whyUnreachable(ctx)
	}
	return view, nil
}

// forgottenServer is the problem of a copy whose take-over the object store did not have when all nodes were lost. Its server
// reads pages of a lineage that no longer exists, so the nodes never confirm its lock.
const forgottenServer = "its server is paused, and the nodes have no record of its take-over"

// recordSpare proposes the report of a copy that does not run the primary, if that has changed or is due.
func (n *Services) recordSpare(ctx context.Context, req *pb.WatchPrimaryRequest) error {
	isForgotten, err := n.runsForgottenServer(ctx, req)
	if err != nil {
		return adminError(err)
	}
	leaves := req.Purpose == pb.WatchPrimaryRequest_PURPOSE_LEAVE
	if !leaves && !isForgotten && req.Purpose != pb.WatchPrimaryRequest_PURPOSE_WAIT {
		return nil
	}
	who, err := copyFromWire(req.Copy)
	if err != nil {
		return err
	}
	now := time.Now()
	spare := command.Spare{PrimaryCopy: who, Problem: pg.Text(req.Copy.Problem[:min(len(req.Copy.Problem), maxProblem)]), ReportedUS: now.UnixMicro()}
	if isForgotten {
		spare.Problem = forgottenServer
		spare.Forgotten = true
	}
	isCurrent := func(x command.Spare) bool {
		return x.PrimaryCopy == who && x.Problem == spare.Problem && now.Sub(time.UnixMicro(x.ReportedUS)).Abs() < spareRefresh
	}
	if !leaves && slices.ContainsFunc(n.cluster.State().Primary.Spares, isCurrent) {
		return nil
	}
	_, err = n.cluster.Propose(ctx, &command.PutSpare{Spare: spare, SinceUS: now.Add(-spareLife).UnixMicro(), Leave: leaves})
	return adminError(err)
}

// runsForgottenServer reports whether a copy runs a server although the nodes know none of its directories.
func (n *Services) runsForgottenServer(ctx context.Context, req *pb.WatchPrimaryRequest) (bool, error) {
	isKnown := func(d *pb.PrimaryDirectory) bool { return fsm.KnowsDirectory(n.cluster.State(), d.Id) }
	if req.Purpose != pb.WatchPrimaryRequest_PURPOSE_HOLD || slices.ContainsFunc(req.Directories, isKnown) {
		return false, nil
	}
	if err := n.cluster.ReadBarrier(ctx); err != nil { // this node may merely lag
		return false, err
	}
	return !slices.ContainsFunc(req.Directories, isKnown), nil
}

func (n *Services) awaitOtherView(ctx context.Context, req *pb.WatchPrimaryRequest) *pb.PrimaryView {
	if req.Known != nil {
		req.Known.Unreachable = ""
	}
	ctx, cancel := context.WithTimeout(ctx, viewHold)
	defer cancel()
	for {
		s, changed := n.cluster.Watch()
		view := n.primaryView(s, req.Directories)
		if req.Known == nil || !proto.Equal(view, req.Known) {
			return view
		}
		select {
		case <-ctx.Done():
			return view
		case <-changed:
		case <-time.After(lockTick):
		}
	}
}

func (n *Services) primaryView(s *cluster.State, directories []*pb.PrimaryDirectory) *pb.PrimaryView {
	view := &pb.PrimaryView{Phase: n.primaryPhase(s), Order: orderToWire(s.Primary.Order), CarriedOut: s.Primary.Last.Order}
	if lock := s.Primary.Lock; lock.Tenure != "" && n.lock.expired(s) == 0 {
		view.Holder = &pb.PrimaryCopy{Name: lock.Name, Address: lock.Address}
	}
	for _, x := range s.Primary.Spares {
		if time.Since(time.UnixMicro(x.ReportedUS)) < spareLife {
			view.Spares = append(view.Spares, &pb.PrimaryCopy{Name: x.Name, Address: x.Address, Problem: x.Problem, Forgotten: x.Forgotten})
		}
	}
	if fsm.IsManaged(s) && s.TakeOvers.Pending.ID == "" {
		view.Followed = s.TakeOvers.LastFollowed()
	}
	for _, d := range directories {
		if fsm.IsReplacedDirectory(s, d.Id) {
			view.Replaced = append(view.Replaced, d.Id)
		} else if n.isResumable(s, d) {
			view.Resumable = d.Id
		}
	}
	if err := n.checkUnattended(s, n.isAlive); err != nil {
		view.Refusal = pg.Text(err.Error())
	}
	view.NeedsAttach = isRecovered(s) && n.follow.Status().State != follow.StateStreaming
	return view
}

func (n *Services) primaryPhase(s *cluster.State) pb.PrimaryView_Phase {
	switch {
	case fsm.IsAttendedPending(s):
		return pb.PrimaryView_PHASE_FOREIGN
	case fsm.IsManaged(s):
		return pb.PrimaryView_PHASE_MANAGED
	case fsm.IsUnborn(s) && s.Phase() == fsm.Following && n.checkKeepsLimit(s, s.Main) == nil:
		return pb.PrimaryView_PHASE_SEEDED
	case fsm.IsUnborn(s):
		return pb.PrimaryView_PHASE_EMPTY
	case fsm.IsHandedOver(s):
		return pb.PrimaryView_PHASE_HANDED_OVER
	}
	return pb.PrimaryView_PHASE_FOREIGN
}

// isResumable reports whether a directory is the primary's, and the nodes have no WAL beyond its clean shutdown.
func (n *Services) isResumable(s *cluster.State, d *pb.PrimaryDirectory) bool {
	shutdown := pg.LSN(d.ShutdownLsn)
	if shutdown == 0 || !fsm.IsPrimaryDirectory(s, d.Id) || s.Primary.Order.ID != "" {
		return false
	}
	end := n.pages.Readable(s.Main)
	if end > shutdown && !fsm.EndsWithCheckpoint(end, shutdown) {
		return false
	}
	if s.Primary.Shutdown != 0 {
		return shutdown == s.Primary.Shutdown
	}
	return !fsm.KnowsQuorums(s) && s.TakeOvers.Pending.ID == "" && end != 0
}

func (n *Services) isAlive(m command.Member) bool {
	alive, _ := n.cluster.Alive(m.ID)
	return alive && n.cluster.State().Node(m.ID) != nil
}

// errNoShutdown is the refusal while a primary that was handed over has not been stopped.
var errNoShutdown = errors.New("the primary that was handed over has not been shut down cleanly yet")

// checkShutDown fails unless the WAL of main ends at an LSN with a shutdown checkpoint, which alone is its own redo point.
func (n *Services) checkShutDown(s *cluster.State, end pg.LSN) error {
	state, err := ingest.LoadState(n.store, s.Main, min(end, n.pages.Readable(s.Main)))
	if err != nil {
		return fmt.Errorf("%w: %w", errNoShutdown, err)
	}
	var control pg.ControlFile
	state.Fill(&control)
	if control.Copy.Redo != control.CheckPoint || !fsm.EndsWithCheckpoint(end, control.CheckPoint) {
		return errNoShutdown
	}
	return nil
}

// whyUnreachable is empty if enough nodes stream from the primary for its commits, or could not be expected to.
func (n *Services) whyUnreachable(ctx context.Context) string {
	s := n.cluster.State()
	if isRecovered(s) { // they may lack the password of any server
		return ""
	}
	if s.TakeOvers.Pending.ID != "" {
		return "the nodes have not found the server at " + s.Primary.Lock.Address
	}
	quorum := s.Primary.Quorum
	if s.Phase() != fsm.Following || !succession.HasMajority(quorum, n.isAlive) {
		return ""
	}
	reports := n.peers.Progress(ctx, n.cluster)
	reports[n.cluster.ID()] = n.followProgress()
	var failures []string
	for _, m := range quorum {
		if !streamsDirectly(reports[m.ID]) {
			failures = append(failures, m.Name)
		}
	}
	if len(quorum)-len(failures) >= quorum.Majority() {
		return ""
	}
	return fmt.Sprintf("commits wait for %d of %d nodes, but these do not stream: %s", quorum.Majority(), len(quorum), strings.Join(failures, ", "))
}

// followProgress is the part of this node's progress that streamsDirectly needs.
func (n *Services) followProgress() *pb.NodeProgress {
	own := n.follow.Status()
	return &pb.NodeProgress{FollowState: own.State, Feeder: &own.Feeder}
}

func streamsDirectly(p *pb.NodeProgress) bool {
	return p.GetFollowState() == follow.StateStreaming && p.FeederAddress() == ""
}

func orderToWire(o command.Order) *pb.FailoverOrder {
	if o.ID == "" {
		return nil
	}
	return &pb.FailoverOrder{Id: o.ID, Force: o.Force, Branch: o.Target.Branch, Lsn: uint64(o.Target.LSN)}
}

// PrimaryStatus returns nil unless "everpage primary" runs the source's primary, or is about to.
func (n *Services) PrimaryStatus(s *cluster.State) *pb.PrimaryStatus {
	p := s.Primary
	if n.objects.ReadOnly() || (!fsm.IsManaged(s) && !fsm.IsHandedOver(s) && p.Lock.Tenure == "" && len(p.Spares) == 0) {
		return nil
	}
	st := &pb.PrimaryStatus{View: n.primaryView(s, nil), Setting: p.Quorum.Setting(), QuorumChanges: len(p.Former) > 0}
	if p.Last.From != "" {
		st.Last = &pb.Failover{From: p.Last.From, To: p.Last.To, BeganUs: p.Last.BeganUS, Planned: p.Last.Planned}
	}
	return st
}

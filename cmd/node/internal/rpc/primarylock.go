package rpc

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file serves the primary lock. Each renewal is an entry of the Raft log. Every host measures by itself how long it has
// seen none, and an acquisition commits only if there has still been none. The holder counts from when it asked, which is
// earlier, so no two clocks are compared.

const (
	lockTick = 100 * time.Millisecond
	// maxLockStep bounds what one tick adds to the silence. A node that was paused has not been listening.
	maxLockStep = 5 * lockTick
)

// lockWatch measures the silence of the holder.
type lockWatch struct {
	mu      sync.Mutex
	seen    lockEpoch
	silence time.Duration
}

// lockEpoch changes whenever the holder gets a whole period anew.
type lockEpoch struct{ renewed, raftTerm, takeOvers uint64 }

func (w *lockWatch) run(ctx context.Context, c *cluster.Cluster) {
	whole := c.Source("")
	for {
		if _, err := c.Until(ctx, func(s *cluster.State) bool { return s.Primary.Lock.Tenure != "" }); err != nil {
			return
		}
		before := time.Now()
		if retry.Sleep(ctx, lockTick) != nil {
			return
		}
		s := c.State()
		now := lockEpoch{s.Primary.Lock.Renewed, whole.Term(), s.TakeOvers.Epoch}
		w.observe(now, whole.Leader() != "", time.Since(before))
	}
}

func (w *lockWatch) observe(now lockEpoch, hasLeader bool, elapsed time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now != w.seen || !hasLeader {
		w.seen = now
		w.silence = 0
		return
	}
	w.silence += min(elapsed, maxLockStep)
}

// expired returns the command.Claim.Expired for a state.
func (w *lockWatch) expired(s *cluster.State) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	lock := s.Primary.Lock
	if w.seen.renewed != lock.Renewed || w.seen.takeOvers != s.TakeOvers.Epoch || w.silence < lock.Period {
		return 0
	}
	return lock.Renewed
}

const maxTenure = 64

func copyFromWire(c *pb.PrimaryCopy) (command.PrimaryCopy, error) {
	address, err := stream.ParseAddress(c.GetAddress())
	if err != nil || address != c.Address || c.Name == "" || len(c.Name) > maxTakeOverHolder {
		return command.PrimaryCopy{}, status.Error(codes.InvalidArgument, "invalid name or address of a copy")
	}
	return command.PrimaryCopy{Name: pg.Text(c.Name), Address: address}, nil
}

func (n *Services) claimFromWire(s *cluster.State, c *pb.LockClaim) (command.Claim, error) {
	who, err := copyFromWire(c.GetCopy())
	if err != nil {
		return command.Claim{}, err
	}
	isPeriod := c.PeriodMs >= pageapi.MinLockPeriod.Milliseconds() && c.PeriodMs <= pageapi.MaxLockPeriod.Milliseconds()
	if c.Tenure == "" || len(c.Tenure) > maxTenure || !isPeriod {
		return command.Claim{}, status.Error(codes.InvalidArgument, "invalid tenure or period of the primary lock")
	}
	if err := s.CheckPrimaryFormat(); err != nil {
		return command.Claim{}, adminError(err)
	}
	return command.Claim{PrimaryCopy: who, Tenure: c.Tenure, Period: time.Duration(c.PeriodMs) * time.Millisecond, Expired: n.lock.expired(s)}, nil
}

var standings = map[command.LockStanding]pb.HoldLockResponse_Standing{
	command.LockHeld:     pb.HoldLockResponse_STANDING_HELD,
	command.LockWithheld: pb.HoldLockResponse_STANDING_WITHHELD,
	command.LockLost:     pb.HoldLockResponse_STANDING_LOST,
}

// HoldLock implements pb.AdminServiceServer.
func (a *admin) HoldLock(ctx context.Context, req *pb.HoldLockRequest) (*pb.HoldLockResponse, error) {
	s := a.n.cluster.State()
	claim, err := a.n.claimFromWire(s, req.Claim)
	if err != nil {
		return nil, err
	}
	hold := &command.HoldLock{Claim: claim, Directory: req.Directory.GetId(), Shutdown: pg.LSN(req.Directory.GetShutdownLsn()), Seed: req.Seed}
	if datadir.TakeOverID.MatchString(hold.Directory) == (hold.Seed != 0) {
		return nil, status.Error(codes.InvalidArgument, "the primary lock requires either a directory or a seed")
	}
	if hold.Shutdown != 0 && s.Primary.Lock.Tenure != claim.Tenure && !a.n.isResumable(s, req.Directory) {
		return &pb.HoldLockResponse{}, nil
	}
	standing, err := cluster.ProposeFor[command.LockStanding](ctx, a.n.cluster, hold)
	if err != nil {
		return nil, adminError(err)
	}
	resp := &pb.HoldLockResponse{Standing: standings[standing]}
	s = a.n.cluster.State()
	if s.Primary.Lock.Tenure != claim.Tenure {
		return resp, nil
	}
	if hold.Directory == s.TakeOvers.Pending.ID {
		resp.Setting = s.Primary.Pending.Quorum.Setting()
	} else {
		resp.Setting = s.Primary.Quorum.Setting()
		resp.Ordered = s.Primary.Order.ID != ""
	}
	if pageapi.Caller(ctx).Role != pki.Anybody { // the nodes send it to the holder's address anyway
		resp.Password = stream.ConninfoValue(s.Follow.Conninfo, "password")
	}
	return resp, nil
}

// ReleaseLock implements pb.AdminServiceServer.
func (a *admin) ReleaseLock(ctx context.Context, req *pb.ReleaseLockRequest) (*pb.ReleaseLockResponse, error) {
	if len(req.Tenure) > maxTenure {
		return nil, status.Error(codes.InvalidArgument, "invalid tenure of the primary lock")
	}
	if err := a.n.cluster.State().CheckPrimaryFormat(); err != nil {
		return nil, adminError(err)
	}
	_, err := a.n.cluster.Propose(ctx, &command.ReleaseLock{Tenure: req.Tenure, Shutdown: pg.LSN(req.ShutdownLsn)})
	return &pb.ReleaseLockResponse{}, adminError(err)
}

// AttachHolder implements pb.AdminServiceServer.
func (a *admin) AttachHolder(ctx context.Context, req *pb.AttachHolderRequest) (*pb.AttachHolderResponse, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	s := a.n.cluster.State()
	lock := s.Primary.Lock
	var err error
	switch {
	case req.Tenure == "" || lock.Tenure != req.Tenure:
		err = follow.StateErrorf("only the holder of the primary lock can attach its server")
	case lock.Directory == "" && fsm.IsUnborn(s):
		err = a.n.attachSeed(ctx, s, req.Password)
	case isRecovered(s):
		err = a.n.attachAfterRecovery(ctx, s, req.Password)
	default:
		err = follow.StateErrorf("the nodes need no attach")
	}
	return &pb.AttachHolderResponse{}, adminError(err)
}

// isRecovered reports whether a recovery has kept the primary attached, and no holder has delivered its commits since.
func isRecovered(s *cluster.State) bool {
	isPendingRecovered := s.TakeOvers.Pending.Unattended != 0 && len(s.Primary.Pending.Quorum) == 0
	return s.Follow.Conninfo != "" && !fsm.KnowsQuorums(s) && (fsm.IsManaged(s) || isPendingRecovered)
}

// attachSeed replaces the seed of an unfinished creation, if there is one.
func (n *Services) attachSeed(ctx context.Context, s *cluster.State, password string) error {
	host, port, err := net.SplitHostPort(s.Primary.Lock.Address)
	if err != nil {
		return err
	}
	conninfo, err := stream.WithPassword(fmt.Sprintf("host=%s port=%s user=%s dbname=postgres", host, port, pageapi.NodeRole), password)
	if err != nil {
		return err
	}
	conninfo, err = stream.FromElsewhere(conninfo)
	if err != nil {
		return err
	}
	if s.Follow.Conninfo != "" {
		if _, err := n.follow.Attacher.Detach(ctx, follow.DetachOptions{Force: true, AbandonMounts: true}); err != nil {
			return err
		}
	}
	return n.attachHolder(ctx, conninfo, s.Primary.Seeds)
}

// attachAfterRecovery keeps the role that the object store has recorded.
func (n *Services) attachAfterRecovery(ctx context.Context, s *cluster.State, password string) error {
	conninfo, _, err := stream.Relocate(s.Follow.Conninfo, s.Primary.Lock.Address, func(string) bool { return true })
	if err != nil {
		return err
	}
	conninfo, err = stream.WithPassword(conninfo, password)
	if err != nil {
		return err
	}
	return n.attachHolder(ctx, conninfo, []uint64{s.Follow.SystemIdentifier})
}

// attachHolder refuses a server of another system than these, which may be listening at the holder's address.
func (n *Services) attachHolder(ctx context.Context, conninfo string, systems []uint64) error {
	if err := n.follow.Attacher.RequireSystem(ctx, conninfo, systems); err != nil {
		return err
	}
	_, err := n.follow.Attacher.Attach(ctx, conninfo, pg.KindPrimary, false)
	return err
}

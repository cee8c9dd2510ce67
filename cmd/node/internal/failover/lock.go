package failover

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/advice"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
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

// isLate reports whether the holder has missed two renewals.
func (w *lockWatch) isLate(lock command.Lock) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.seen.renewed == lock.Renewed && w.silence >= lock.Period/2
}

// SilentPart names what of the holder has stopped responding, some time before that leads to a failover. It is empty if all
// responds, or if there is no holder.
func (c *Coordinator) SilentPart(s *cluster.State) string {
	switch {
	case !c.hasHolder(s):
		return ""
	case c.lock.isLate(s.Primary.Lock):
		return "agent"
	}
	return s.Primary.Lock.SilentPart
}

// Claim is a command.Claim as an agent makes it.
type Claim struct {
	command.PrimaryAgent
	Tenure   string
	Period   time.Duration
	SendsWAL bool // see Agent
}

func (c *Coordinator) withExpiry(s *cluster.State, claim Claim) command.Claim {
	return command.Claim{PrimaryAgent: claim.PrimaryAgent, Tenure: claim.Tenure, Period: claim.Period, Expired: c.lock.expired(s)}
}

func (c *Coordinator) hasHolder(s *cluster.State) bool {
	return s.Primary.Lock.Tenure != "" && c.lock.expired(s) == 0
}

// CheckNoSender refuses to stop following a directory whose server runs, because its flushes would never end.
func (c *Coordinator) CheckNoSender() error {
	s := c.cluster.State()
	if s.Follow.Sender == "" || !c.hasHolder(s) || fsm.IsAttendedPending(s) {
		return nil
	}
	return follow.StateErrorf(`"everpage primary" runs the primary on %s, and the nodes store its WAL; stop that command first, on the spares too. `+
		"To start a new history, %s", s.Primary.Lock.Name, advice.NewHistoryOfManaged)
}

// HoldLock renews the lock, or acquires it without a take-over, for a directory or for the system identifier of a seed. ordered says
// that an administrator has ordered a failover.
func (c *Coordinator) HoldLock(ctx context.Context, claim Claim, d Directory, seed uint64) (_ command.LockStanding, ordered bool, _ error) {
	s := c.cluster.State()
	if err := s.CheckPrimaryFormat(); err != nil {
		return "", false, err
	}
	isResuming := d.Shutdown != 0 && s.Primary.Lock.Tenure != claim.Tenure
	if isResuming && !(claim.SendsWAL && c.isResumable(s, d)) {
		return command.LockWithheld, false, nil
	}
	hold := &command.HoldLock{Claim: c.withExpiry(s, claim), Directory: d.ID, Shutdown: d.Shutdown, Seed: seed}
	if s.Format >= fsm.SenderFormat {
		hold.Starting = d.Starting
		hold.SilentPart = d.SilentPart
	}
	standing, err := cluster.ProposeFor[command.LockStanding](ctx, c.cluster, hold)
	if err != nil {
		return "", false, err
	}
	s = c.cluster.State()
	isPrimary := s.Primary.Lock.Tenure == claim.Tenure && fsm.StandingOf(s, d.ID) == fsm.DirectoryFollowed
	return standing, isPrimary && s.Primary.Order.ID != "", nil
}

// ReleaseLock frees the lock. shutdown is the checkpoint of a clean shutdown, or 0.
func (c *Coordinator) ReleaseLock(ctx context.Context, tenure string, shutdown pg.LSN) error {
	if err := c.cluster.State().CheckPrimaryFormat(); err != nil {
		return err
	}
	release := &command.ReleaseLock{Tenure: tenure, Shutdown: shutdown}
	if c.cluster.State().Format >= fsm.SenderFormat {
		release.NowUS = time.Now().UnixMicro()
	}
	_, err := c.cluster.Propose(ctx, release)
	return err
}

// AttachSeed attaches the new database of the holder. It replaces the seed of an unfinished creation, if there is one.
func (c *Coordinator) AttachSeed(ctx context.Context, tenure, password string) error {
	if err := c.cluster.ReadBarrier(ctx); err != nil {
		return err
	}
	s := c.cluster.State()
	lock := s.Primary.Lock
	if tenure == "" || lock.Tenure != tenure || lock.Directory != "" || !fsm.IsUnborn(s) {
		return follow.StateErrorf("only the creator of a database can attach its server")
	}
	conninfo, err := seedConninfo(lock.Address, password)
	if err != nil {
		return err
	}
	if s.Follow.Conninfo != "" {
		if err := c.detachSeed(ctx, tenure); err != nil {
			return err
		}
	}
	return c.follow.Attacher.AttachSeed(ctx, conninfo, tenure, s.Primary.Seeds)
}

func seedConninfo(address, password string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", err
	}
	conninfo, err := stream.WithPassword(fmt.Sprintf("host=%s port=%s user=%s dbname=postgres", host, port, pageapi.SeedRole), password)
	if err != nil {
		return "", err
	}
	return stream.FromElsewhere(conninfo)
}

// detachSeed also forgets the slots of the seed, which was deleted.
func (c *Coordinator) detachSeed(ctx context.Context, tenure string) error {
	if _, err := c.follow.Attacher.Detach(ctx, follow.DetachOptions{Force: true, AbandonMounts: true, Tenure: tenure}); err != nil {
		return err
	}
	return c.follow.Slots.ForgetLeftovers(ctx)
}

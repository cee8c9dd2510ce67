package primary

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	renewalsPerPeriod = 5
	renewRetry        = 200 * time.Millisecond
	releaseTimeout    = 5 * time.Second
)

// validity returns for how long a renewal lets the server answer, counted from when it was asked for. The margin covers clocks
// that run at different rates, and the time that pausing takes.
func validity(period time.Duration) time.Duration { return period * 85 / 100 }

// lock is one tenure of the primary lock. It renews itself until it is released, but not while the agent's own loop is overdue and a
// spare could do better.
type lock struct {
	nodes      *nodes
	progress   *progress
	claim      *pb.LockClaim
	period     time.Duration
	hasStarted atomic.Bool            // its server accepts connections
	health     atomic.Pointer[health] // nil until its server runs
	changed    chan struct{}          // receives after each answer
	due        chan struct{}          // asks for a renewal at once
	stop       func()

	mu   sync.Mutex
	last lockState
}

// lockState is what the nodes have answered.
type lockState struct {
	validUntil time.Time
	answers    int
	lost       bool
	ordered    bool
	succession pb.HoldLockResponse_Succession
}

func (s lockState) isValid() bool { return time.Now().Before(s.validUntil) }

// newClaim begins a tenure.
func (r *runner) newClaim() *pb.LockClaim {
	return &pb.LockClaim{Copy: r.describe(), Tenure: rand.Text(), PeriodMs: r.Period.Milliseconds()}
}

// newLock starts asking for the lock.
func (r *runner) newLock(ctx context.Context, req *pb.HoldLockRequest) *lock {
	l := &lock{nodes: r.nodes, progress: &r.Monitor.progress, claim: req.Claim, period: r.Period, changed: make(chan struct{}, 1), due: make(chan struct{}, 1)}
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx)) // a shutdown may take longer than a period
	var renewing sync.WaitGroup
	renewing.Go(func() { l.run(ctx, req) })
	l.stop = func() {
		cancel()
		renewing.Wait()
	}
	return l
}

func (l *lock) run(ctx context.Context, req *pb.HoldLockRequest) {
	for ctx.Err() == nil {
		asked := time.Now()
		pause := renewRetry
		req = &pb.HoldLockRequest{Claim: req.Claim, Directory: req.Directory, Seed: req.Seed, Starting: !l.hasStarted.Load()}
		if h := l.health.Load(); h != nil {
			req.SilentPart = string(h.silentPart())
		}
		isStuck := l.progress.isOverdue() && l.state().succession == pb.HoldLockResponse_SUCCESSION_SPARE
		if !isStuck && l.renew(ctx, req, asked) {
			pause = l.period/renewalsPerPeriod - time.Since(asked)
			if req.Directory != nil { // its server starts now
				req = &pb.HoldLockRequest{Claim: l.claim, Directory: &pb.PrimaryDirectory{Id: req.Directory.Id}}
			}
		}
		select {
		case <-ctx.Done():
		case <-l.due:
		case <-time.After(pause):
		}
	}
}

// renew reports whether the nodes have confirmed the lock. Without an answer, the last one stands until it expires.
func (l *lock) renew(ctx context.Context, req *pb.HoldLockRequest, asked time.Time) (held bool) {
	ctx, cancel := context.WithTimeout(ctx, min(l.period/2, watchTimeout))
	defer cancel()
	resp, err := l.nodes.client().HoldLock(ctx, req)
	l.nodes.note(err)
	if err != nil {
		return false
	}
	held = resp.Standing == pb.HoldLockResponse_STANDING_HELD
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last.answers++
	l.last.validUntil = time.Time{}
	l.last.lost = l.last.lost || resp.Standing == pb.HoldLockResponse_STANDING_LOST
	if held {
		l.last.validUntil = asked.Add(validity(l.period))
		l.last.ordered = resp.Ordered
		l.last.succession = resp.Succession
	}
	signal(l.changed)
	return held
}

// signal makes a channel with a buffer of one ready.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func (l *lock) state() lockState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.last
}

var errNoLock = errors.New("the nodes have not granted the primary lock")

// await returns once the lock is valid. It gives up after a period, or once the nodes have denied it so many times.
func (l *lock) await(ctx context.Context, denials int) error {
	ctx, cancel := context.WithTimeout(ctx, l.period)
	defer cancel()
	for {
		switch s := l.state(); {
		case s.isValid():
			return nil
		case s.lost || s.answers >= denials:
			return errNoLock
		}
		select {
		case <-ctx.Done():
			return errNoLock
		case <-l.changed:
		}
	}
}

// release must follow the exit of the server. shutdown is its checkpoint, or 0. If no node answers, the lock expires.
func (l *lock) release(ctx context.Context, shutdown pg.LSN) (err error) {
	l.stop()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	for {
		err = l.nodes.client().ReleaseLock(ctx, &pb.ReleaseLockRequest{Tenure: l.claim.Tenure, ShutdownLsn: uint64(shutdown)})
		if err == nil || retry.Sleep(ctx, renewRetry) != nil {
			return err
		}
	}
}

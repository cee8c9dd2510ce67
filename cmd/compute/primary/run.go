package primary

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

const (
	watchTimeout = 10 * time.Second
	watchRetry   = 250 * time.Millisecond
	leaveTimeout = time.Second
	// deliverTimeout bounds one attempt to deliver WAL. The next one continues where it has stopped.
	deliverTimeout = 15 * time.Second

	// A machine is checked again after checkEvery, or after recheckEvery if it had a problem.
	checkEvery   = time.Minute
	recheckEvery = 5 * time.Second

	// A step that fails within stableAfter of the last failure doubles the pause before the next one, up to maxBackoff.
	stableAfter = 2 * time.Minute
	maxBackoff  = 30 * time.Second

	// suspectFor is how long no holder gives way to an agent that was unreachable itself. The nodes may be at fault.
	suspectFor = 2 * time.Minute
)

// runner is an agent.
type runner struct {
	Options
	nodes *nodes

	problem   error // of the last Machine.Check
	checkAt   time.Time
	checked   string // PrimaryView.Configuration at that check
	failures  int    // in a row
	failedAt  time.Time
	gaveWayAt time.Time
	notBefore time.Time // of the next acquisition

	failedStarts int    // servers in a row that have ended with errNoStart
	delivered    string // the last PrimaryView.Deliver, once that is done

	mu        sync.Mutex // guards the following
	said      string     // the last reason for waiting
	announced Announcement
}

// Run runs an agent until ctx ends. It then shuts its server down, and gives up the lock. It fails only if waiting cannot help.
func Run(ctx context.Context, o Options) error {
	nodes, err := connect(o.Connect)
	if err != nil {
		return err
	}
	defer nodes.close()
	r := &runner{Options: o, nodes: nodes}
	defer r.leave(ctx)
	var view *pb.PrimaryView
	for contacted := false; ctx.Err() == nil; {
		r.Monitor.progress.expect(loopLimit)
		view, err = r.watch(ctx, pb.WatchPrimaryRequest_PURPOSE_WAIT, view)
		if code := pageapi.CodeOf(err); !contacted && (code == pageapi.Denied || code == pageapi.Invalid || code == pageapi.NotFound) {
			return err
		}
		if err != nil {
			r.sayWaiting(ctx, "the nodes do not answer", err)
			_ = retry.Sleep(ctx, watchRetry) // the loop ends with ctx
			continue
		}
		contacted = true
		acted, err := r.step(ctx, view)
		if err != nil {
			return err
		}
		if acted {
			view = nil
		}
	}
	return nil
}

// step does what a view calls for. acted says that the view is outdated.
func (r *runner) step(ctx context.Context, view *pb.PrimaryView) (acted bool, _ error) {
	if r.checkMachine(ctx, view) {
		if errors.Is(r.problem, ErrOptions) {
			return false, r.problem
		}
		return true, nil
	}
	var spareUntil *time.Time
	if view.Holder != nil && r.problem == nil && !r.checkAt.IsZero() {
		spareUntil = new(time.Now().Add(spareFor))
	}
	r.Monitor.spareUntil.Store(spareUntil)
	step := Decide(view, Own{MayCreate: r.Create, HasHeldDatabase: r.Machine.HasHeldDatabase(), Problem: r.problem})
	if step.Action == Refuse {
		return false, errors.New(step.Reason)
	}
	if step.Action == Wait || time.Now().Before(r.notBefore) {
		r.sayWaiting(ctx, step.Reason, nil)
		r.removeReplaced(ctx, view)
		r.deliver(ctx, view.Deliver)
		if view.Holder != nil && view.Followed != "" {
			r.announce(RoleSpare, view)
			r.Monitor.progress.forgetOverruns()
		}
		return false, nil
	}
	var err error
	switch step.Action {
	case Create:
		err = r.create(ctx)
	case Resume:
		err = r.resume(ctx, view.Resumable)
	case TakeOver:
		err = r.takeOver(ctx, r.newClaim(), view.Order, 0)
	}
	if ctx.Err() == nil && (errors.Is(err, ErrOptions) || errors.Is(err, ErrCreation)) {
		return false, err
	}
	r.backOff(ctx, err)
	return true, nil
}

// checkMachine updates r.problem if that is due, and reports whether it did. A check that has passed is not repeated while
// clients wait for a primary.
func (r *runner) checkMachine(ctx context.Context, view *pb.PrimaryView) bool {
	hasPassed := r.problem == nil && !r.checkAt.IsZero()
	isNeeded := view.Phase != pb.PrimaryView_PHASE_EMPTY && view.Resumable == ""
	isUrgent := view.Holder == nil && view.Phase != pb.PrimaryView_PHASE_FOREIGN
	isDue := view.Configuration != r.checked || !time.Now().Before(r.checkAt)
	if !isNeeded || !isDue || (hasPassed && isUrgent && view.Configuration == r.checked) {
		return false
	}
	r.checked = view.Configuration
	before := r.problem
	r.problem = r.Machine.Check(ctx, r.nodes.client())
	r.checkAt = time.Now().Add(checkEvery)
	if r.problem != nil {
		r.checkAt = time.Now().Add(recheckEvery)
	}
	if r.problem != nil && before == nil && ctx.Err() == nil {
		r.Log.Warn("this machine could not take over", "problem", r.problem)
	}
	return true
}

// backOff records the outcome of a step. After the first failure it goes on at once.
func (r *runner) backOff(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	if errors.Is(err, errNoLock) && r.hasOtherHolder(ctx) { // to come second is no failure
		return
	}
	if time.Since(r.failedAt) > stableAfter {
		r.failures = 0
	}
	var pause time.Duration
	if r.failures > 0 {
		pause = min(time.Second<<min(r.failures-1, 10), maxBackoff)
	}
	if errors.Is(err, errGaveWay) {
		pause = max(pause, r.Period)
	}
	if errors.Is(err, errUnreachable) {
		r.gaveWayAt = time.Now()
	}
	r.failures++
	r.failedAt = time.Now()
	r.notBefore = time.Now().Add(pause)
	r.Log.Warn("this agent does not run the primary", "reason", err, "pause", pause)
}

func (r *runner) hasOtherHolder(ctx context.Context) bool {
	view, err := r.watch(ctx, pb.WatchPrimaryRequest_PURPOSE_LOOK, nil)
	return err == nil && view.Holder != nil
}

// watch asks the nodes. With a known view, they wait a moment for a change.
func (r *runner) watch(ctx context.Context, purpose pb.WatchPrimaryRequest_Purpose, known *pb.PrimaryView) (*pb.PrimaryView, error) {
	directories, err := r.Machine.Directories()
	if err != nil {
		return nil, err
	}
	req := &pb.WatchPrimaryRequest{Copy: r.describe(), Purpose: purpose, Known: known}
	if purpose == pb.WatchPrimaryRequest_PURPOSE_WAIT {
		switch {
		case r.checkAt.IsZero() && known == nil: // it does not know yet whether it is of any use
			req.Purpose = pb.WatchPrimaryRequest_PURPOSE_LOOK
		case r.problem != nil:
			req.Copy.Problem = r.problem.Error()
		case r.failedStarts > 1 && time.Since(r.failedAt) < suspectFor:
			req.Copy.Problem = errNoStart.Error()
		case time.Since(r.gaveWayAt) < suspectFor:
			req.Copy.Problem = errUnreachable.Error()
		case time.Now().Before(r.notBefore): // no order may wait for it
			req.Copy.Problem = "its last attempts to run the primary have failed; see its log"
		}
	}
	for _, d := range directories {
		req.Directories = append(req.Directories, &pb.PrimaryDirectory{
			Id: d.ID, ShutdownLsn: uint64(d.Shutdown), Cluster: d.Cluster, Timeline: d.Timeline, ForkLsn: uint64(d.Fork),
		})
	}
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	view, err := r.nodes.client().WatchPrimary(ctx, req)
	r.nodes.note(err)
	if err != nil { // the nodes that answer next may have been recovered once more
		r.delivered = ""
	}
	return view, err
}

func (r *runner) describe() *pb.PrimaryCopy {
	return &pb.PrimaryCopy{Name: r.Name, Address: r.Address, SendsWal: true}
}

// leave takes the agent off the list of spares. Otherwise it drops out a little later.
func (r *runner) leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
	defer cancel()
	_, _ = r.nodes.client().WatchPrimary(ctx, &pb.WatchPrimaryRequest{Copy: r.describe(), Purpose: pb.WatchPrimaryRequest_PURPOSE_LEAVE})
}

func (r *runner) removeReplaced(ctx context.Context, view *pb.PrimaryView) {
	for _, id := range view.Replaced {
		if err := r.Machine.Remove(ctx, id); err != nil {
			r.sayWaiting(ctx, "could not delete the replaced directory "+id, err)
		}
	}
}

// deliver sends recovered nodes the WAL of a directory, unless that is done. id may be empty.
func (r *runner) deliver(ctx context.Context, id string) {
	if id == "" || id == r.delivered {
		r.delivered = id
		return
	}
	delivering, cancel := context.WithTimeout(ctx, deliverTimeout)
	defer cancel()
	if err := r.Machine.DeliverWAL(delivering, r.nodes.client(), id); err != nil {
		r.sayWaiting(ctx, "the recovered nodes do not have the WAL of the directory "+id+" yet", err)
		return
	}
	r.Log.Info("the recovered nodes have the WAL of a directory", "directory", id)
	r.delivered = id
}

// sayWaiting logs a reason unless it was the last one. cause may be nil, and may vary.
func (r *runner) sayWaiting(ctx context.Context, reason string, cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if reason == "" || reason == r.said || ctx.Err() != nil {
		return
	}
	r.said = reason
	if cause != nil {
		r.Log.Warn(reason, "error", cause)
	} else {
		r.Log.Info("waiting: " + reason)
	}
}

func (r *runner) announce(role string, view *pb.PrimaryView) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := Announcement{Role: role, URL: URL(view, r.Address)}
	if now != r.announced {
		r.announced = now
		r.Announce(now)
	}
}

// urlOptions are libpq's. A client passes over a paused or silent server after two seconds, which is the least that libpq accepts. A
// session with a silent machine ends after about ten, whether it is sending or waiting. A paused server's kernel still answers.
const urlOptions = "target_session_attrs=read-write&connect_timeout=2&keepalives_idle=4&keepalives_interval=2&tcp_user_timeout=10000"

// URL returns the connection string that finds the primary among the agents of a view, and those at other addresses.
func URL(view *pb.PrimaryView, addresses ...string) string {
	for _, c := range append([]*pb.PrimaryCopy{view.Holder}, view.Spares...) {
		if c != nil {
			addresses = append(addresses, c.Address)
		}
	}
	slices.Sort(addresses)
	u := url.URL{Scheme: "postgresql", User: url.User("postgres"), Host: strings.Join(slices.Compact(addresses), ","), Path: "/postgres"}
	u.RawQuery = urlOptions
	return u.String()
}

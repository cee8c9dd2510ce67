package mountserver

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	reportEvery     = 5 * time.Second // while something changes
	reportIdleEvery = time.Minute
	requestTimeout  = 10 * time.Second
	// branchRetention is how long the pages of a branch's server are retained after its last report. Such a server is
	// never restarted. Other mounts keep their pages until they release them.
	branchRetention = time.Hour
)

// reporter tells the cluster where a registered mount's pages are, and tells both it and the supervisor how the mount is.
type reporter struct {
	server  *server
	urgent  chan struct{} // something has changed that must not wait
	meter   usageMeter    // belongs to run
	writing sync.Mutex    // keeps the supervisor's status in order

	sending sync.Mutex       // keeps the reports in order
	next    pageapi.Position // that the base may have moved to
	sent    pageapi.Mount
	sentAt  time.Time

	superseded atomic.Bool // the cluster has answered the last report with pageapi.ErrMountSuperseded
	outdated   atomic.Bool // the cluster may answer the last report differently now

	mu           sync.Mutex
	remote       int64
	byTablespace map[pg.Oid]int64 // the same bytes; never modified
	usage        pageapi.MountUsage
	delay        pageapi.EvictionDelay
	problem      error
	refusal      error // of the last report that the cluster has answered
	confirmed    bool  // the directory is known not to be a copy
}

func newReporter(s *server) *reporter {
	return &reporter{server: s, urgent: make(chan struct{}, 1), remote: s.dir.TotalBytes(), confirmed: s.isNew}
}

// setProblem records a lasting failure, or with nil its end. The reporter may be nil.
func (r *reporter) setProblem(err error) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if (err == nil) != (r.problem == nil) {
		signal(r.urgent)
	}
	r.problem = err
}

// clearProblem ends a problem of one kind.
func (r *reporter) clearProblem(kind error) {
	r.mu.Lock()
	matches := errors.Is(r.problem, kind)
	r.mu.Unlock()
	if matches {
		r.setProblem(nil)
	}
}

// setDelay records why eviction is behind, in case that it is.
func (r *reporter) setDelay(delay pageapi.EvictionDelay) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.delay = delay
}

// announce tells the supervisor of a change at once, and the cluster as soon as it responds.
func (r *reporter) announce() {
	r.writeStatus(false)
	signal(r.urgent)
}

// repeat sends a report at once, even an unchanged one.
func (r *reporter) repeat() {
	r.outdated.Store(true)
	signal(r.urgent)
}

// isRefused reports whether the cluster has refused the last report.
func (r *reporter) isRefused() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.refusal != nil
}

// recognition says whether the lease with the mount's ID may be that of another directory.
func (r *reporter) recognition() clone.Recognition {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case !r.server.Origin.Mode().EvictsAsPrimary():
		return clone.Original
	case r.refusal != nil:
		return clone.Refused
	case !r.confirmed:
		return clone.Unconfirmed
	}
	return clone.Original
}

// noteAnswer records the outcome of a report, and tells the supervisor if that has changed.
func (r *reporter) noteAnswer(receipt pageapi.MountReceipt, err error) {
	before := r.recognition()
	superseded := errors.Is(err, pageapi.ErrMountSuperseded)
	changed := r.superseded.Swap(superseded) != superseded
	var refusal error
	switch {
	case pageapi.IsMountRefusal(err):
		refusal = err
	case err != nil && !superseded: // no node has answered
		return
	}
	r.mu.Lock()
	r.refusal = refusal
	r.confirmed = r.confirmed || (err == nil && !receipt.Unconfirmed)
	r.mu.Unlock()
	if changed || r.recognition() != before {
		r.writeStatus(false)
	}
}

// signal makes a channel with a buffer of one ready.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// run reports until ctx ends.
func (r *reporter) run(ctx context.Context) {
	failing := false
	for ctx.Err() == nil && !overlay.Complete(r.server.Overlay) {
		r.measure()
		r.writeStatus(false)
		err := r.send(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			r.server.Log.Warn("could not report to the cluster; retrying", "error", err)
		}
		failing = err != nil
		select {
		case <-ctx.Done():
		case <-r.urgent:
		case <-time.After(reportEvery):
		}
	}
}

func (r *reporter) measure() {
	byTablespace, err := r.server.dir.RemoteBytes()
	if err != nil { // hydration and eviction report it
		return
	}
	var usage pageapi.MountUsage
	if r.isLimited(r.server.dir.Base()) {
		usage = r.meter.measure(r.server.dir)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.usage = usage
	r.byTablespace = byTablespace
	r.remote = 0
	for _, bytes := range byTablespace {
		r.remote += bytes
	}
}

func (r *reporter) isLimited(base overlay.Base) bool { return r.server.budget != nil && !base.Final }

// describe returns the mount as it is now, without Next.
func (r *reporter) describe() pageapi.Mount {
	s := r.server
	base := s.dir.Base()
	state := s.observe()
	registration := s.Origin.Registration
	m := pageapi.Mount{
		ID: registration.ID, Holder: registration.Holder, Pos: positionOf(base),
		Role: state.role, Timeline: state.timeline, Shutdown: state.shutdown, Mismatch: s.dir.Mismatch(),
	}
	if !base.Final {
		m.Mode = registration.Mode()
	}
	m.History = !base.Final && (m.Mode.EvictsAsPrimary() || m.Role == pageapi.MountStandby || m.Role == pageapi.MountBranch)
	if m.Role == pageapi.MountBranch {
		m.For = branchRetention
	}
	if m.Mode.EvictsAsPrimary() {
		m.Checkpoint = state.checkpoint
	}
	certificate := s.certificateProblem()
	r.mu.Lock()
	defer r.mu.Unlock()
	m.RemoteBytes, m.TotalBytes = r.remote, max(r.remote, s.dir.TotalBytes())
	if r.isLimited(base) {
		m.UsedBytes, m.LimitBytes = s.dir.Allocated(), s.budget.limit.Load()
		m.Usage = r.usage
		if r.delay == pageapi.BehindHistory || s.budget.above(behindAbove) {
			m.Usage.Behind = r.delay
		}
	}
	if problem := cmp.Or(s.nodes.problem(), r.problem); problem != nil {
		m.Problem = problem.Error()
	}
	m.Problem = joinProblems(s.corruptionProblem(m), certificate, m.Problem)
	return m
}

func (r *reporter) writeStatus(released bool) {
	r.writing.Lock()
	defer r.writing.Unlock()
	m := r.describe()
	status := clone.MountStatus{RemoteBytes: m.RemoteBytes, TotalBytes: m.TotalBytes, LimitBytes: m.LimitBytes, Problem: m.Problem, Released: released}
	status.Recognition = r.recognition()
	if r.superseded.Load() {
		status.Problem = pageapi.ErrMountSuperseded.Error() + ", so its pages are no longer retained"
	}
	r.mu.Lock()
	if r.refusal != nil {
		status.Problem = "the nodes refuse its reports: " + r.refusal.Error()
	}
	if m.LimitBytes > 0 { // a change of the limit is checked against these
		status.UsedBytes, status.CacheBytes = m.UsedBytes, m.Usage.CacheBytes
		status.RemoteByTablespace = r.byTablespace
	}
	r.mu.Unlock()
	if err := status.Write(r.server.Overlay); err != nil {
		r.server.Log.Warn("could not write the mount's status", "error", err)
	}
}

// retain makes the cluster retain a later position as well, until the base has reached it. It returns that report.
func (r *reporter) retain(ctx context.Context, next pageapi.Position) (pageapi.Mount, error) {
	r.sending.Lock()
	defer r.sending.Unlock()
	r.next = next
	r.sentAt = time.Time{} // a cluster that was recovered may have forgotten it
	err := r.sendLocked(ctx)
	return r.sent, err
}

// send reports to the cluster, unless that has recently heard the same.
func (r *reporter) send(ctx context.Context) error {
	r.sending.Lock()
	defer r.sending.Unlock()
	return r.sendLocked(ctx)
}

// isDue reports whether a report has news, or is to be repeated. A primary that was replaced after a crash repeats
// none, and omits its usage, so that a lease that an administrator has ended stays ended.
func (r *reporter) isDue(m pageapi.Mount) bool {
	known := r.sent
	if r.server.replaced.Load() && m.Shutdown == 0 {
		known.Usage, known.UsedBytes, known.Problem = m.Usage, m.UsedBytes, m.Problem
		return m != known || r.sentAt.IsZero()
	}
	known.Usage.FreeBytes = m.Usage.FreeBytes // other programs change it all the time
	return m != known || time.Since(r.sentAt) >= reportIdleEvery
}

func (r *reporter) sendLocked(ctx context.Context) error {
	m := r.describe()
	if m.LimitBytes > 0 && r.next.LSN > m.Pos.LSN {
		m.Next = r.next
	}
	if outdated := r.outdated.Swap(false); !outdated && !r.isDue(m) {
		return nil
	}
	// A request that is canceled may still take effect, even after the release.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	receipt, err := r.server.Client.SendMountReport(ctx, m)
	r.noteAnswer(receipt, err)
	if err != nil {
		if m.Next != r.sent.Next { // the base does not move there, and it may be why the report was refused
			r.next = r.sent.Next
		}
		r.sentAt = time.Time{}
		return err
	}
	r.sent, r.sentAt = m, time.Now()
	isRecent := time.Since(time.Unix(m.Checkpoint.Time, 0)) < reportIdleEvery
	if receipt.Unconfirmed && m.Checkpoint.Own && m.Role == pageapi.MountPrimary && isRecent { // the node may not have ingested it yet
		r.outdated.Store(true)
	}
	return nil
}

// release ends the registration of a mount that has all pages.
func (r *reporter) release(ctx context.Context) {
	r.setProblem(nil)
	r.measure()
	r.writeStatus(false)
	if r.recognition() == clone.Refused {
		r.writeStatus(true)
		return
	}
	for ctx.Err() == nil {
		short, cancel := context.WithTimeout(ctx, requestTimeout)
		err := r.server.Client.ReleaseMount(short, r.describe())
		cancel()
		if err == nil {
			r.writeStatus(true)
			return
		}
		_ = retry.Sleep(ctx, reportEvery)
	}
}

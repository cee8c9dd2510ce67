package primary

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// This file is what the holder does while its server runs.

// The reasons for which a server ends, other than a shutdown that was asked for.
var (
	errExited      = errors.New("its server has exited")
	errReplaced    = errors.New("its server was replaced")
	errGaveWay     = errors.New("it has given way to a spare")
	errUnreachable = fmt.Errorf("too few nodes get its WAL, so %w", errGaveWay)
	errStranded    = errors.New("its server could not shut down, because too few nodes take its WAL")
	errDisobeyed   = errors.New("its server has not reacted to the order to shut down, and the nodes do not confirm its lock")
	errNoStart     = errors.New(`its server has exited before it could send any WAL. If the server's log names a setting, ` +
		`start the command with "-- -c NAME=VALUE", and then correct the setting with ALTER SYSTEM`)
)

// streamWait is how long a shutdown is postponed while a new server is starting. One that is interrupted writes no shutdown
// checkpoint, and its successor gets no unlogged rows.
const streamWait = 3 * time.Second

// events is what attend tells supervise.
type events struct {
	streamed chan struct{} // is closed once enough nodes have streamed from the server
	giveWay  chan struct{}
	stranded chan struct{} // for a period, too few nodes have taken its WAL
}

func (e events) hasStreamed() bool {
	select {
	case <-e.streamed:
		return true
	default:
		return false
	}
}

// streamedOrAfter returns a channel that is closed with e.streamed, or after some time.
func (e events) streamedOrAfter(wait time.Duration) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-e.streamed:
		case <-time.After(wait):
		}
	}()
	return done
}

// serve runs the server of a directory until that has exited, and releases the lock.
func (r *runner) serve(ctx context.Context, l *lock, id string) error {
	defer r.retire(context.WithoutCancel(ctx), l, id)
	endStep := r.Monitor.progress.beginStep()
	server, err := r.Machine.Start(ctx, id)
	endStep()
	if err != nil {
		return fmt.Errorf("could not start the server: %w", err)
	}
	r.problem = nil
	r.checkAt = time.Now().Add(checkEvery)

	e := events{streamed: make(chan struct{}), giveWay: make(chan struct{}, 1), stranded: make(chan struct{}, 1)}
	attending, stop := context.WithCancel(context.WithoutCancel(ctx)) // a shutdown needs the nodes too
	h := &holding{lock: l, server: server, health: startProbes(attending, server)}
	l.health.Store(h.health)
	var attendant sync.WaitGroup
	attendant.Go(func() { r.attend(attending, h, id, e) })
	defer attendant.Wait()
	defer stop()
	err = r.supervise(ctx, h, e)
	r.awaitExit(ctx, h, errors.Is(err, errGaveWay))
	if errors.Is(err, errExited) && !e.hasStreamed() {
		r.failedStarts++
		return errNoStart
	}
	r.failedStarts = 0
	return err
}

// killWait is how long a killed server may take to exit before its mount is ended, and the lock is released.
const killWait = time.Second

// awaitExit does not let a successor wait for processes that are stuck in the kernel. They never run again. After the
// holder has given way, it does not let that wait for the disk either, which all further steps need.
func (r *runner) awaitExit(ctx context.Context, h *holding, hasGivenWay bool) {
	select {
	case <-h.server.Exited():
		if hasGivenWay {
			r.release(ctx, h.lock, 0)
		}
		return
	case <-time.After(killWait):
	}
	h.server.Abort()
	r.release(ctx, h.lock, 0)
	<-h.server.Exited()
}

// retire releases the lock before it syncs anything, since clients wait for a successor.
func (r *runner) retire(ctx context.Context, l *lock, id string) {
	r.Monitor.progress.expect(stepLimit)
	shutdown, err := r.Machine.Deliver(ctx, id)
	if err != nil {
		r.Log.Warn("a successor may lack the unlogged rows and the free space maps", "error", err)
	}
	r.release(ctx, l, shutdown)
	r.Monitor.progress.expect(loopLimit)
	if err := r.Machine.Retire(ctx, id); err != nil {
		r.Log.Warn("the directory cannot be used again, so a take-over will replace it", "error", err)
	}
}

// serverState is what the holder has done to its server. Only running and paused alternate.
type serverState int

const (
	running serverState = iota
	paused
	stopping // once it has ended its sessions, it needs no lock; but its last flush needs the nodes
)

// watched are the parts whose silence counts in each state.
var watched = map[serverState][]Part{running: Parts, stopping: Parts}

// obeyWait is how long a server without a valid lock may take to show that it has got the order to shut down. The sessions of
// a postmaster that hangs would go on answering. It is less than the time for which Server.ShutDown keeps them paused.
const obeyWait = 400 * time.Millisecond

// answerOf returns a channel that is closed once a server has answered a probe that begins now.
func answerOf(ctx context.Context, server Server) <-chan struct{} {
	answered := make(chan struct{})
	go func() {
		for server.Probe(ctx, PartServer) != nil {
			if retry.Sleep(ctx, watchRetry) != nil {
				return
			}
		}
		close(answered)
	}()
	return answered
}

// supervise lets a server answer only while the lock is valid. It calls nothing that can wait, so it pauses the server in time. It
// returns once the server has exited, or was killed.
func (r *runner) supervise(ctx context.Context, h *holding, e events) error {
	r.Monitor.holding.Store(h)
	defer r.Monitor.holding.Store(nil)
	server, state, outcome := h.server, running, errExited
	interrupted, stranded := ctx.Done(), false
	mayShutDown := e.streamedOrAfter(streamWait) // nil once that has happened
	started := server.Started()                  // nil once that has happened
	var stoppingSince time.Time
	var wasStuck Part
	var obeyed <-chan struct{} // nil unless a server that is stopping may still have sessions
	probing, stopProbing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopProbing()
	kill := func(reason error) error {
		server.Kill()
		return reason
	}
	for {
		r.Monitor.progress.expect(stepLimit)
		lock := h.lock.state()
		stuck := h.health.count(watched[state])
		sickness := sicknessOf(stuck, lock)
		if stuck != wasStuck && stuck != "" && sickness == nil {
			r.Log.Warn("a part does not answer, but no take-over could replace it now", "part", stuck)
		}
		wasStuck = stuck
		obeyBy := later(lock.validUntil, stoppingSince.Add(obeyWait))
		switch {
		case lock.lost:
			return kill(errReplaced)
		case sickness != nil:
			return kill(sickness)
		case state == stopping && stuck != "": // it serves nobody, so no take-over need be possible
			return kill(fmt.Errorf("its %s has not answered for %s, so the server could not shut down", stuck, stuckAfter))
		case obeyed != nil && !time.Now().Before(obeyBy):
			return kill(errDisobeyed)
		case state == stopping && time.Since(later(lock.validUntil, stoppingSince)) >= r.Period, state == stopping && stranded:
			return kill(errStranded)
		case state == stopping:
		case mayShutDown == nil && (ctx.Err() != nil || lock.ordered):
			r.Log.Info("shutting the server down", "ordered", lock.ordered)
			r.Monitor.holding.Store(nil)
			server.ShutDown()
			state, outcome = stopping, nil
			stoppingSince = time.Now()
			obeyed = answerOf(probing, server)
			continue
		case state == running && !lock.isValid():
			server.Pause()
			state = paused
			r.Log.Warn("the nodes do not confirm the primary lock; the server is paused until they do")
		case state == paused && lock.isValid():
			server.Continue()
			state = running
			r.Log.Info("the nodes have confirmed the primary lock; the server continues")
		}
		wait := healthTick
		if state == running {
			wait = min(wait, time.Until(lock.validUntil))
		}
		if obeyed != nil {
			wait = min(wait, time.Until(obeyBy))
		}
		select {
		case <-server.Exited():
			return outcome
		case <-started:
			started = nil
			h.lock.hasStarted.Store(true)
			signal(h.lock.due)
		case <-obeyed:
			obeyed = nil
		case <-interrupted:
			interrupted = nil
		case <-mayShutDown:
			mayShutDown = nil
		case <-r.Reload:
			server.Reload()
		case <-e.giveWay:
			if state != stopping { // a shutdown would wait for the nodes
				return kill(errUnreachable)
			}
		case <-e.stranded:
			stranded = state == stopping
		case <-h.lock.changed:
		case <-time.After(wait):
		}
	}
}

// sicknessOf returns nil unless a part is stuck, and a take-over would help. The same machine can replace all but its disk.
func sicknessOf(stuck Part, lock lockState) error {
	switch {
	case stuck == "", !lock.isValid(), lock.succession == pb.HoldLockResponse_SUCCESSION_NONE:
		return nil
	case lock.succession == pb.HoldLockResponse_SUCCESSION_SPARE:
		return fmt.Errorf("its %s has not answered for %s, so %w", stuck, stuckAfter, errGaveWay)
	case stuck == PartDisk:
		return nil
	}
	return fmt.Errorf("its %s has not answered for %s", stuck, stuckAfter)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// attend does all else that the holder must, until ctx ends.
func (r *runner) attend(ctx context.Context, h *holding, id string, e events) {
	l := h.lock
	var certified certification
	var view *pb.PrimaryView
	var unreachable lasting // the nodes confirm the lock, but too few of them stream
	for ctx.Err() == nil {
		var err error
		view, err = r.watch(ctx, pb.WatchPrimaryRequest_PURPOSE_HOLD, view)
		unreachableFor := unreachable.note(err == nil && view.Unreachable != "" && l.state().isValid())
		if err != nil {
			r.sayWaiting(ctx, "the nodes do not answer", err)
			_ = retry.Sleep(ctx, watchRetry) // the loop ends with ctx
			continue
		}
		if view.Order != nil || slices.Contains(view.Replaced, id) || (view.Followed != "" && view.Followed != id) {
			signal(l.due)
		}
		if view.Followed == id {
			r.checked = view.Configuration // this machine runs with it
			r.announce(RoleHolder, view)
			r.removeReplaced(ctx, view)
			r.certify(ctx, h.server, view, &certified)
		}
		if view.Followed == id && view.Unreachable == "" && !e.hasStreamed() {
			close(e.streamed)
		}
		if len(view.Awaited) > 0 {
			r.sayWaiting(ctx, view.Refusal, nil)
		}
		if view.Deliver != id { // its mount delivers that
			r.deliver(ctx, view.Deliver)
		}
		if unreachableFor > r.Period {
			r.sayWaiting(ctx, "commits wait", errors.New(view.Unreachable))
			signal(e.stranded)
			if l.state().succession == pb.HoldLockResponse_SUCCESSION_SPARE {
				signal(e.giveWay)
			}
		}
	}
}

// maxGap is the longest time between two answers of nodes that are well.
const maxGap = 3 * time.Second

// lasting measures for how long a condition has been observed without a gap. Nodes that were stopped say at first that they
// do not stream, which tells nothing about the time before.
type lasting struct{ since, last time.Time }

func (l *lasting) note(holds bool) time.Duration {
	now := time.Now()
	if !holds {
		*l = lasting{}
		return 0
	}
	if now.Sub(l.last) > maxGap {
		l.since = now
	}
	l.last = now
	return now.Sub(l.since)
}

// certifyEvery is how often the server's certificate is examined while the machines stay the same.
const certifyEvery = time.Minute

// certification is the last call of Server.Certify.
type certification struct {
	hosts []string
	at    time.Time
}

func (r *runner) certify(ctx context.Context, server Server, view *pb.PrimaryView, last *certification) {
	var hosts []string
	for _, spare := range view.Spares {
		machine, _, _ := strings.Cut(spare.Name, ":")
		host, _, _ := net.SplitHostPort(spare.Address) // it is valid
		hosts = append(hosts, machine, host)
	}
	if !server.IsOpen() || (slices.Equal(hosts, last.hosts) && time.Since(last.at) < certifyEvery) {
		return
	}
	*last = certification{hosts, time.Now()}
	if err := server.Certify(ctx, r.nodes.client(), hosts); err != nil {
		r.sayWaiting(ctx, "could not renew the server's certificate", err)
	}
}

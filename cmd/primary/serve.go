package primary

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// This file is what the holder does while its server runs.

// The reasons for which a server ends, other than a shutdown that was asked for.
var (
	errExited   = errors.New("its server has exited")
	errReplaced = errors.New("its server was replaced")
	errGaveWay  = errors.New("too few nodes get its WAL, so it has given way to a spare")
	errStranded = errors.New("its server could not shut down, because too few nodes take its WAL")
	errNoStart  = errors.New(`its server has exited before it could send any WAL. If the server's log names a setting, ` +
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
	server, err := r.Machine.Start(ctx, id)
	if err != nil {
		return fmt.Errorf("could not start the server: %w", err)
	}
	r.problem = nil
	r.checkAt = time.Now().Add(checkEvery)

	e := events{streamed: make(chan struct{}), giveWay: make(chan struct{}, 1), stranded: make(chan struct{}, 1)}
	attending, stop := context.WithCancel(context.WithoutCancel(ctx)) // a shutdown needs the nodes too
	var attendant sync.WaitGroup
	attendant.Go(func() { r.attend(attending, l, id, e) })
	defer attendant.Wait()
	defer stop()
	err = r.supervise(ctx, l, server, e)
	if errors.Is(err, errExited) && !e.hasStreamed() {
		r.failedStarts++
		return errNoStart
	}
	r.failedStarts = 0
	return err
}

// retire releases the lock before it syncs anything, since clients wait for a successor.
func (r *runner) retire(ctx context.Context, l *lock, id string) {
	shutdown, err := r.Machine.Deliver(ctx, id)
	if err != nil {
		r.Log.Warn("a successor may lack the unlogged rows and the free space maps", "error", err)
	}
	r.release(ctx, l, shutdown)
	if err := r.Machine.Retire(ctx, id); err != nil {
		r.Log.Warn("the directory cannot be used again, so a take-over will replace it", "error", err)
	}
}

// serverState is what the holder has done to its server. Only running and paused alternate.
type serverState int

const (
	running serverState = iota
	paused
	stopping // it admits no client, so it needs no lock; but its last flush needs the nodes
	killed
)

// supervise lets a server answer only while the lock is valid. It calls nothing that can wait, so it pauses the server in time.
func (r *runner) supervise(ctx context.Context, l *lock, server Server, e events) error {
	state, outcome := running, errExited
	interrupted, gaveWay, stranded := ctx.Done(), false, false
	mayShutDown := e.streamedOrAfter(streamWait) // nil once that has happened
	var stoppingSince time.Time
	for {
		lock := l.state()
		switch {
		case state == killed:
		case lock.lost:
			server.Kill()
			state, outcome = killed, errReplaced
		case state == stopping && time.Since(later(lock.validUntil, stoppingSince)) >= r.Period, state == stopping && stranded:
			server.Kill()
			state, outcome = killed, errStranded
		case state == stopping:
		case gaveWay: // a shutdown would wait for the nodes
			server.Kill()
			state, outcome = killed, errGaveWay
		case mayShutDown == nil && (ctx.Err() != nil || lock.ordered):
			r.Log.Info("shutting the server down", "ordered", lock.ordered)
			server.ShutDown()
			state, outcome = stopping, nil
			stoppingSince = time.Now()
		case state == running && !lock.isValid():
			server.Pause()
			state = paused
			r.Log.Warn("the nodes do not confirm the primary lock; the server is paused until they do")
		case state == paused && lock.isValid():
			server.Continue()
			state = running
			r.Log.Info("the nodes have confirmed the primary lock; the server continues")
		}
		var expired <-chan time.Time
		switch state {
		case running:
			expired = time.After(time.Until(lock.validUntil))
		case stopping:
			expired = time.After(time.Until(later(lock.validUntil, stoppingSince).Add(r.Period)))
		}
		select {
		case <-server.Exited():
			return outcome
		case <-interrupted:
			interrupted = nil
		case <-mayShutDown:
			mayShutDown = nil
		case <-e.giveWay:
			gaveWay = true
		case <-e.stranded:
			stranded = state == stopping
		case <-l.changed:
		case <-expired:
		}
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// attend does all else that the holder must, until ctx ends.
func (r *runner) attend(ctx context.Context, l *lock, id string, e events) {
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
			if view.Refusal == "" && slices.ContainsFunc(view.Spares, isReady) {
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

func isReady(spare *pb.PrimaryCopy) bool { return spare.Problem == "" }

package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/succession"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file is a node's fence. Only the receiver or the acceptor of a feed acknowledges WAL, and one feed ends before the next
// begins. A feed whose target has a pending take-over runs neither, and awaits the successor instead.

const (
	// The hosts are probed for the successor at short intervals while it is likely to start, and later at long ones.
	successorAtOnce = 40 * time.Millisecond
	successorSoon   = 250 * time.Millisecond
	successorLater  = 3 * time.Second
	mountDue        = 10 * time.Second
	successorDue    = 2 * time.Minute
	// probeTimeout bounds the connection to a host, and examineTimeout the 20 or so round trips that follow.
	probeTimeout   = 3 * time.Second
	examineTimeout = 10 * time.Second
)

// PendingRemedy names the ways to end the pending take-over.
func PendingRemedy(s *cluster.State) string {
	pending := s.TakeOvers.Pending
	condition := "if it has a new address"
	switch {
	case pending.SendsWAL:
		return "see the log of " + pending.Holder + "; another agent takes over if its lock expires"
	case s.Follow.Sender != "":
		condition = "once it has a role for the nodes"
	case s.Follow.Successor != "":
		condition = "if the nodes cannot log in to it at " + s.Follow.Successor
	}
	return "start the server on " + pending.Holder + forSource(s, ", and "+condition+`, run "everpage attach CONNINFO"; `+
		"if that restore did not finish, repeat it; or abandon it, with all that its server has committed: everpage history give-back "+pending.ID)
}

// awaitFence waits until this node will acknowledge no more WAL for as long as a take-over is pending, not even after a
// restart without a quorum. It returns the fenced feed.
func (f *Follower) awaitFence(ctx context.Context, takeOver string) (*feed, error) {
	w, err := f.awaitFeed(ctx, func(st target) bool { return st.TakeOver == takeOver && st.Until == 0 })
	if err != nil {
		return nil, err
	}
	return w, f.cluster.SaveState()
}

// awaitFeed waits for a feed whose target satisfies a condition.
func (f *Follower) awaitFeed(ctx context.Context, wanted func(target) bool) (*feed, error) {
	for {
		if w := f.feeding.Load(); w != nil && wanted(w.st) {
			return w, nil
		}
		if err := retry.Sleep(ctx, 5*time.Millisecond); err != nil {
			return nil, fmt.Errorf("the node has not opened the WAL of main: %w", err)
		}
	}
}

// end returns the end of the lineage's durable WAL on this node.
func (w *lineageWAL) end() pg.LSN { return positionsOf(w.store, w.st.Branch, w.spool).End() }

// awaitSuccessor probes each host separately, since the old primary's may not respond. The new lineage ends ctx.
func (f *feed) awaitSuccessor(ctx context.Context) error {
	f.status.set(stateWaiting, "the primary is fenced by take-over "+f.st.TakeOver)
	if f.st.SuccessorSends || f.st.Conninfo == "" { // it introduces itself, or is attached
		<-ctx.Done()
		return context.Cause(ctx)
	}
	hosts, moved, err := f.successorHosts()
	if err != nil {
		return err
	}
	began := time.Now()
	var probing sync.WaitGroup
	for _, host := range hosts {
		probing.Go(func() {
			for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; {
				c, err := f.admission.probe(ctx, host)
				pause = probePause(time.Since(began), err == nil)
				if err != nil {
					continue
				}
				if err := f.followSuccessor(ctx, c, moved); err != nil && ctx.Err() == nil {
					f.status.set(StateStopped, fmt.Sprintf("could not follow the successor at %s: %v", host.Address, err))
				}
			}
		})
	}
	probing.Wait()
	return context.Cause(ctx)
}

// successorHosts returns where to look for the successor. If its take-over has advertised an address, that is the only
// place, and moved has the connection string for afterwards.
func (f *feed) successorHosts() (hosts []stream.Host, moved command.MovedServer, err error) {
	if f.st.Successor == "" {
		hosts, err = stream.Hosts(f.st.Conninfo)
		return hosts, moved, err
	}
	s := f.cluster.State()
	isReplaced := func(address string) bool { return f.isLastAddress(s, address) }
	moved.Conninfo, moved.Primary, err = stream.Relocate(f.st.Conninfo, f.st.Successor, isReplaced)
	if err != nil {
		return nil, moved, err
	}
	hosts, err = stream.Hosts(moved.Conninfo)
	isOther := func(h stream.Host) bool { return h.Address != f.st.Successor }
	return slices.DeleteFunc(hosts, isOther), moved, err
}

// probePause returns the time until the next probe of a host, some time after the fence. occupied says that a server has
// answered there, which makes a probe expensive and the successor unlikely.
func probePause(fenced time.Duration, occupied bool) time.Duration {
	switch {
	case fenced > successorDue:
		return successorLater
	case fenced > mountDue || occupied:
		return successorSoon
	}
	return successorAtOnce
}

// followSuccessor moves main to a server if that is the successor.
func (f *feed) followSuccessor(ctx context.Context, c stream.Candidate, moved command.MovedServer) error {
	if c.Server.InRecovery || f.st.Kind != pg.KindPrimary {
		return nil
	}
	j, err := f.admission.judge(ctx, f.cluster.State(), c)
	if err != nil {
		return err
	}
	if j.verdict != succession.Follow || j.TakeOver() != f.st.TakeOver {
		return nil
	}
	if err := f.forkToCopy(ctx, j, moved, f.status); err != nil {
		return err
	}
	return f.control.refresh(f.cluster.State())
}

// FollowSender moves main to the directory of the pending take-over, which has presented the history of its timeline.
func (f *Follower) FollowSender(ctx context.Context, directory string, history wal.History) error {
	s := f.cluster.State()
	main, err := mainHistory(s)
	if err != nil {
		return err
	}
	j := &judgment{Descent: succession.Trace(main, history), state: s}
	if j.TakeOver() != directory || j.Copy.To != history.Timeline {
		return StateErrorf("timeline %d was not begun by take-over %s", history.Timeline, directory)
	}
	if err := f.forkToCopy(ctx, j, command.MovedServer{}, f.status); err != nil {
		return err
	}
	return f.control.refresh(f.cluster.State())
}

// probe examines the server on a host. Its application name keeps it from being taken for a standby.
func (a *admission) probe(ctx context.Context, host stream.Host) (stream.Candidate, error) {
	connecting, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	began := time.Now()
	c, err := a.opt.Connector.Connect(connecting, host.Conninfo, stream.Replication, "everpage probe")
	switch {
	case err != nil && time.Since(began) > probeTimeout/2: // the kernel may give up first
		a.silent.Store(host.Address, true)
	case ctx.Err() == nil:
		a.silent.Delete(host.Address)
	}
	if err != nil {
		return stream.Candidate{}, err
	}
	defer c.Close()
	examining, cancel := context.WithTimeout(ctx, examineTimeout)
	defer cancel()
	candidate, err := stream.Examine(examining, c)
	if err != nil {
		return candidate, fmt.Errorf("%w: %w", errUnexamined, err)
	}
	return candidate, nil
}

var errUnexamined = errors.New("the server accepts connections, but could not be examined")

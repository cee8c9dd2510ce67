package mountserver

import (
	"context"
	"sync"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/pageapi"
	"everpage/wal/retry"
)

const (
	watchTimeout = 5 * time.Second
	watchRetry   = 200 * time.Millisecond
	// serverPoll is how often a directory that was replaced looks for a server.
	serverPoll = 25 * time.Millisecond
)

// standing follows what take-overs mean for a mount's server, and stops a primary that was replaced.
type standing struct {
	server  *server
	changed chan struct{}
}

// followStanding runs until ctx ends. It returns at once unless the server can be the primary.
func (s *server) followStanding(ctx context.Context) {
	if role := s.role(); !s.Restore || (role != pageapi.MountPrimary && role != pageapi.MountStandby) {
		return
	}
	st := &standing{server: s, changed: make(chan struct{}, 1)}
	var enforcing sync.WaitGroup
	defer enforcing.Wait()
	enforcing.Go(func() { st.enforce(ctx) })

	known := pageapi.MountStanding{Replaced: s.replaced.Load()}
	delivered := "" // the take-over for which that was last done
	for ctx.Err() == nil {
		if known.TakeOver != "" && known.TakeOver != delivered {
			s.files.deliver(ctx)
			delivered = known.TakeOver
		}
		now, err := st.ask(ctx, known)
		if err != nil { // the reporter logs that the nodes are away
			_ = retry.Sleep(ctx, watchRetry)
			continue
		}
		known = now
		st.record(now.Replaced)
	}
}

// ask waits a moment for the standing to change. The nodes take the server's state for one that is later than known.
func (st *standing) ask(ctx context.Context, known pageapi.MountStanding) (pageapi.MountStanding, error) {
	s := st.server
	state := s.observe()
	if state.role != pageapi.MountPrimary {
		return pageapi.MountStanding{}, retry.Sleep(ctx, controlPoll)
	}
	p := pageapi.MountedPrimary{SystemID: state.system, Timeline: state.timeline, Mode: s.Origin.Mode()}
	if !s.reporter.isRefused() { // a copy must not speak for the primary
		p.MountID = s.Origin.Registration.ID
		p.Shutdown = state.shutdown
	}
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	return s.Client.WatchMount(ctx, p, &known)
}

func (st *standing) record(replaced bool) {
	s := st.server
	if s.replaced.Swap(replaced) == replaced {
		return
	}
	signal(st.changed)
	s.Log.Info("the standing of the server has changed", "replaced_by_take_over", replaced)
	if err := s.dir.SetReplaced(replaced); err != nil { // the nodes tell the next process again
		s.Log.Warn("could not record whether the server was replaced", "error", err)
	}
	s.reporter.repeat()
}

// enforce stops each primary that runs while the directory is replaced.
func (st *standing) enforce(ctx context.Context) {
	s := st.server
	stopper := clone.NewPrimaryStopper(s.Overlay, s.Mountpoint, s.Origin.Registration.ID)
	for ctx.Err() == nil {
		var again <-chan time.Time
		if s.replaced.Load() {
			if pid := stopper.Stop(); pid != 0 {
				s.Log.Warn("stopping the server, because another primary has taken over", "pid", pid)
			}
			again = time.After(serverPoll)
		}
		select {
		case <-ctx.Done():
		case <-st.changed:
		case <-again:
		}
	}
}

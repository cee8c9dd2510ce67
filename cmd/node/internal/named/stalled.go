package named

import (
	"context"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
)

// stalledAfter is how long a refresh may be without a running script. Its command starts the script at once, and ends the
// refresh as soon as the script has ended, so after this time the command is gone.
const stalledAfter = time.Minute

// stalls has, by the name of each hidden branch whose script is not running, since when that is so.
type stalls map[string]time.Time

// next returns the stalls in a later state.
func (old stalls) next(s *cluster.State, now time.Time) stalls {
	found := stalls{}
	for _, b := range s.Named {
		initializing := b.Opened == 0 && b.Open() != nil
		if !b.Hidden() || initializing {
			continue
		}
		since, known := old[b.Name]
		if !known {
			since = now
		}
		found[b.Name] = since
	}
	return found
}

// failStalled ends the refreshes that were abandoned, so that they pin no pages and doctor reports them.
func (l *leader) failStalled(ctx context.Context, s *cluster.State, now time.Time) {
	l.stalls = l.stalls.next(s, now)
	for name, since := range l.stalls {
		if now.Sub(since) < stalledAfter {
			continue
		}
		hidden := s.Named.Name(name)
		failure := command.RefreshFailure{AtUS: now.UnixMicro(), Reason: "its command did not finish it"}
		l.opt.Log.Warn("deleting an unfinished refresh", "branch", hidden.Refreshes)
		l.propose(ctx, hidden, &command.FailRefresh{Name: hidden.Refreshes, Hidden: name, Failure: failure})
	}
}

package lead

import (
	"context"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/wal/pg"
)

// The leader moves each branch's horizon, in two steps. It announces where history is to begin: from then on no lease and no fork below that is
// taken. A grace later it makes that final, as far as the leases allow that were there before. Then every node stops to answer what lies below, and collects it.

// plannedHorizon is a horizon that this leader has seen announced.
type plannedHorizon struct {
	lsn pg.LSN
	at  time.Time
}

// horizonEvery is how often the leader looks whether history can begin later, at most; with a short retention it does so more often.
const horizonEvery = 10 * time.Second

// recoveryGrace is how long the horizon stands still after a recovery, so that clones can take the leases again that the
// object store did not have.
const recoveryGrace = 15 * time.Second

// moveHorizons does both steps where they are due.
func (l *leader) moveHorizons(ctx context.Context, s *cluster.State) error {
	for _, h := range s.Horizons {
		if h.Planned == h.Applied {
			delete(l.planned, h.Branch)
			continue
		}
		seen, ok := l.planned[h.Branch]
		if !ok || seen.lsn != h.Planned {
			l.planned[h.Branch] = plannedHorizon{h.Planned, time.Now()}
			continue
		}
		if time.Since(seen.at) < l.opt.HorizonGrace {
			continue
		}
		if to := s.Applicable(h); to > h.Applied {
			if err := l.propose(ctx, &command.ApplyHorizon{Branch: h.Branch, LSN: to}); err != nil {
				return err
			}
		}
	}
	every := l.opt.Duties.Scale(horizonEvery)
	if s.Retention != 0 {
		every = min(every, max(s.Retention/20, leadEvery))
	}
	if *s.Kept() == (command.SetRetention{}) || time.Since(l.horizon) < every {
		return nil
	}
	if l.opt.Recovered && time.Since(l.since) < l.opt.Duties.Scale(recoveryGrace) {
		return nil
	}
	l.horizon = time.Now()
	targets, err := l.opt.Retention.Plan(ctx, s, l.downFor)
	if err != nil {
		return err
	}
	for _, t := range targets {
		// One step after the other: a plan that changes all the time would never be final.
		if h := s.Horizon(t.Branch); t.LSN > h.Planned && h.Planned == h.Applied {
			if err := l.propose(ctx, &command.PlanHorizon{Branch: t.Branch, LSN: t.LSN, For: s.Kept()}); err != nil {
				return err
			}
		}
	}
	return l.opt.Retention.Expire(ctx, targets, s.Kept())
}

package retention

import (
	"fmt"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal/pg"
)

// namedTargets is Targets for the branches, which have their source's policy. No node holds their horizons back: one
// that is behind has the WAL, or copies the versions.
func (r *Retention) namedTargets(s *cluster.State, newest time.Time) (out []Target) {
	for _, b := range s.Named {
		want, err := r.retainedOf(s, b, newest)
		t := Target{Branch: b.Number, LSN: want}
		if b.Superseded() { // a restore can be taken back
			t.LSN = min(t.LSN, b.End)
		}
		for _, l := range s.Leases {
			if fsm.MountHolds(s, l, b.Number) {
				t.lower(l.LSN, holdOf(l), describeLease(l)+", which requires "+l.LSN.String())
			}
		}
		if lease := s.OldestLease(b.Number); lease != 0 {
			t.lower(lease, heldByLease, "a lease, which requires "+lease.String())
		}
		if r.hasBackup(s) {
			t.lower(b.BackedUp(), heldByLag, fmt.Sprint("the backup, which extends only to ", b.BackedUp()))
		}
		if err == nil && t.LSN > b.Fork {
			out = append(out, t)
		}
	}
	return out
}

func (r *Retention) retainedOf(s *cluster.State, b *command.NamedBranch, newest time.Time) (pg.LSN, error) {
	p, _ := r.store.Progress(b.Number)
	switch {
	case b.Opened == 0, r.isYoung(s, b):
		return 0, nil
	case s.Retention == 0:
		return p.Readable - min(p.Readable, pg.LSN(s.RetentionBytes)), nil
	}
	last, _, err := r.store.Neighbours(b.Number, p.Readable)
	if err != nil || last == nil || last.End <= s.Horizon(b.Number).Planned {
		return 0, err
	}
	if at := last.Time.Time(); at.After(newest) && at.Before(time.Now()) {
		newest = at
	}
	return r.retained(s, b.Number, newest)
}

package objectstore

import (
	"context"
	"fmt"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/clocks"
)

// Cutoff returns the cutoff of garbage collection, for the rules in backup/cutoff.go.
func (a *Registry) Cutoff() time.Time {
	return time.UnixMicro(a.cluster.State().CollectedUS)
}

// Probe tests that this node can write to the store. It returns a warning if the store's clock differs from the node's.
func (o *Objects) Probe(ctx context.Context) ([]store.Problem, error) {
	began := time.Now()
	written, err := backup.Probe(ctx, o.Store, o.cluster.ID())
	if err != nil {
		return nil, err
	}
	off := max(time.Until(written), began.Sub(written))
	if off <= clocks.Skew {
		return nil, nil
	}
	way := "ahead of"
	if written.Before(began) {
		way = "behind"
	}
	return []store.Problem{{
		What:    fmt.Sprintf("the object store's clock is %s %s the node's", off.Round(time.Minute), way),
		Remedy:  "synchronize both clocks; until then, WAL may be kept longer than the policy says",
		Warning: true,
	}}, nil
}

// retainedWAL is WAL, with all that has arrived within the period of the policy, however the store has dated it.
func (o *Objects) retainedWAL() []backup.WAL {
	s, list := o.cluster.State(), o.WAL()
	for i := range list {
		w := &list[i]
		for _, number := range w.Branches {
			b := s.Branch(number)
			from, ok := o.opt.Journal.RecentAfter(number, s.Main, w.Keep)
			if ok && b != nil && from < o.opt.Journal.Latest(number) {
				w.From = min(w.From, max(from, b.Fork))
			}
		}
		w.Keep += min(o.opt.Journal.Gained(w.Keep), command.Forever-w.Keep)
	}
	return list
}

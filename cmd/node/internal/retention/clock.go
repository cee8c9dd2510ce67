package retention

import (
	"context"
	"errors"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/clocks"
)

// scanPatience limits how long the first scan of a long history holds up the leader's other duties.
const scanPatience = 2 * time.Second

// history returns the commit times of a lineage. If their scan takes too long, it fails, and the next call continues.
func (r *Retention) history(branch uint32) (*clocks.History, error) {
	ctx, cancel := context.WithTimeoutCause(context.Background(), scanPatience, errors.New("the commit times are still being scanned"))
	defer cancel()
	return clocks.HistoryOf(ctx, r.store, branch)
}

// firstRetainedCommit returns the first commit of a lineage within the retention period that ends at newest. ok is false
// if all are older.
func (r *Retention) firstRetainedCommit(s *cluster.State, branch uint32, newest time.Time) (c chunk.Commit, ok bool, err error) {
	history, err := r.history(branch)
	if err != nil {
		return c, false, err
	}
	return r.opt.Journal.FirstRetained(history, s.Main, newest, s.Retention)
}

// isYoung reports whether a branch was created within the retention period. Its date may lie in the future.
func (r *Retention) isYoung(s *cluster.State, b *command.NamedBranch) bool {
	age, _ := r.opt.Journal.Age(b.Number)
	return max(age, time.Since(time.UnixMicro(b.CreatedUS))) < s.Retention
}

// jumpDoubt is how long a jump of the node's clock must last before it ends a day or a month, whose point then displaces
// the oldest one.
const jumpDoubt = 24 * time.Hour

// pointInDoubt reports whether only a recent jump of the node's clock has ended a day or a month that gets a point. The
// horizon has to wait, or it could pass that point before it is added.
func (r *Retention) pointInDoubt(s *cluster.State) bool {
	gained := r.opt.Journal.Gained(jumpDoubt)
	if gained == 0 {
		return false
	}
	zone, err := time.LoadLocation(s.Keep.Zone)
	if err != nil { // Plan reports it
		return false
	}
	now := time.Now().Add(clocks.Skew).In(zone)
	for _, kind := range []command.PointKind{command.Daily, command.Monthly} {
		shown, _ := period(kind, now)
		trusted, _ := period(kind, now.Add(-gained))
		if s.Keep.Count(kind) > 0 && shown != trusted {
			return true
		}
	}
	return false
}

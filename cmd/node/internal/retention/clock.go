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

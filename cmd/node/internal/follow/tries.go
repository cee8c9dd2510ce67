package follow

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/wal/stream"
)

// failedBackup is a base backup that failed for another reason than a lost connection. The next one costs the primary as much, and will probably fail, too.
type failedBackup struct{ error }

func (e failedBackup) Unwrap() error { return e.error }

// tries are the failures of one target so far, and decide when it is followed again.
type tries struct {
	*Follower
	wait    time.Duration // after the last one
	lasting int           // that don't pass by themselves, one after the other
	told    string        // the last one that the log has
}

// next is what happens after a failure.
type next struct {
	state, message string
	wait           time.Duration
}

const (
	minWait, maxWait = 200 * time.Millisecond, 10 * time.Second
	beginWait        = 5 * time.Second          // for a base backup that was asked for
	slowWait         = time.Minute              // between attempts that fail for a lasting reason, and cost nobody anything
	never            = time.Duration(1<<63 - 1) // until somebody asks for it
)

// backupWaits are the waits after base backups that failed, one after the other. Behind the last one none is taken until somebody asks for it.
var backupWaits = []time.Duration{time.Second, 5 * time.Second, 30 * time.Second}

// after decides when following is tried again, after err ended an attempt that took so long.
func (t *tries) after(err error, took time.Duration) next {
	if took > maxWait {
		t.wait = 0
	}
	t.wait = min(max(minWait, 2*t.wait), maxWait)
	switch {
	case errors.Is(err, ingest.ErrRestartImport):
		return t.afterRestart(err)
	case errors.Is(err, errTooLate):
		return t.afterTooLate(err)
	}
	if needsDecision(err) {
		t.wait = maxWait
		return next{state: StateStopped, message: err.Error(), wait: t.wait}
	}
	if !t.beginning() || stream.Passing(err) {
		t.lasting = 0
		return next{state: stateWaiting, message: err.Error(), wait: t.wait}
	}
	return t.again(err, took)
}

// again decides when the next attempt begins to take a base backup, after one that failed for a lasting reason.
func (t *tries) again(err error, took time.Duration) next {
	n := next{state: stateWaiting}
	t.lasting++
	if t.lasting > 1 { // it was no accident
		n.state = StateStopped
	}
	var backup failedBackup
	switch costly := errors.As(err, &backup); {
	case costly && t.lasting > len(backupWaits):
		n.wait = never
		n.message = fmt.Sprintf("%v\nThe base backup has failed %d times in a row and will not be retried. "+
			`Correct the problem, then run "everpage attach" again with the same CONNINFO`, err, t.lasting)
		return n
	case costly:
		n.wait = max(took, backupWaits[t.lasting-1]) // the primary gets a rest, however large it is
	default:
		n.wait = min(t.wait<<min(t.lasting, 10), slowWait)
	}
	n.message = fmt.Sprintf("%v\nRetrying in %s. To retry immediately after correcting the problem, run \"everpage attach\" with the same CONNINFO", err, n.wait.Round(100*time.Millisecond))
	return n
}

// afterRestart spaces out base backups that were in vain since databases were copied meanwhile.
func (t *tries) afterRestart(err error) next {
	n := int(t.restarts.Add(1))
	if n < manyRestarts {
		return next{state: stateWaiting, message: err.Error(), wait: t.wait}
	}
	wait := restartWait(n)
	return next{state: StateStopped, wait: wait, message: fmt.Sprintf(
		"%v; this happened %d times in a row, and the next base backup starts in %s: "+
			"do not create databases by file copy (STRATEGY = FILE_COPY; always before PostgreSQL 15) until it is complete", err, n, wait)}
}

// afterTooLate gives up a base backup that can't become consistent, and spaces out the next ones.
func (t *tries) afterTooLate(err error) next {
	t.mu.Lock()
	branch := t.using
	t.mu.Unlock()
	if p, ok := t.store.Progress(branch); ok && p.Consistent == 0 {
		err = errors.Join(err, t.store.DropBranch(branch))
	}
	wait := restartWait(manyRestarts + int(t.restarts.Add(1)) - 1)
	return next{state: StateStopped, wait: wait, message: fmt.Sprintf("%v; the next base backup starts in %s: "+
		"increase max_slot_wal_keep_size on the primary, or reduce its write load during the backup", err, wait)}
}

// manyRestarts is from how many base backups on that were in vain the next ones are taken at longer and longer intervals.
const manyRestarts = 3

// restartWait is how long the next base backup waits after n in vain.
func restartWait(n int) time.Duration {
	return min(time.Hour, time.Minute<<min(n-manyRestarts, 6))
}

// beginning tells whether this node is to take a base backup.
func (t *tries) beginning() bool {
	st := t.view()
	return st.Mine && (st.Beginning || !st.Imported)
}

// pause waits until the next attempt, or until somebody asks for it.
func (t *tries) pause(ctx context.Context, wait time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	epoch := t.cluster.State().Follow.Epoch
	if _, err := t.cluster.Until(ctx, func(s *cluster.State) bool { return s.Follow.Epoch != epoch }); err != nil {
		<-ctx.Done()
	}
}

// importerOf tells which node is to take a base backup, and whether it waits for somebody to mend something.
func importerOf(ctx context.Context, f *Follower) (id string, waits bool) {
	id = f.cluster.State().Follow.Importer
	if id == f.cluster.ID() {
		s := f.Status()
		return id, s.State == StateStopped || s.State == stateWaiting
	}
	p := f.peers.Progress(ctx, f.cluster)[id]
	return id, p != nil && (p.FollowState == StateStopped || p.FollowState == stateWaiting)
}

// tryAgain has a base backup begin at once that waits after a failure. It returns once status no longer tells of that failure, so that nobody takes it for a new one.
func tryAgain(ctx context.Context, f *Follower) error {
	id, waits := importerOf(ctx, f)
	if id == "" || !waits {
		return nil
	}
	to := f.cluster.Leader()
	if to == "" {
		to = id
	}
	if _, err := f.cluster.Propose(ctx, &command.TakeImport{Importer: to, From: id}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, beginWait)
	defer cancel()
	for waits && ctx.Err() == nil {
		_, waits = importerOf(ctx, f)
	}
	return nil
}

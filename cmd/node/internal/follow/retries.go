package follow

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"everpage/chunk/ingest"
	"everpage/cluster"
	"everpage/wal"
	"everpage/wal/stream"
)

// This file is the retry policy of Run, and only its goroutine uses it. Cheap failures are retried indefinitely. Base
// backups load the primary, so they back off further, and stop after repeated failures.

// failedBackup marks a base backup that failed for a reason other than a lost connection. A retry is expensive for the
// primary, and likely to fail too.
type failedBackup struct{ error }

func (e failedBackup) Unwrap() error { return e.error }

// retries tracks the failures of one round, and schedules the next attempt.
type retries struct {
	env
	control  *control
	restarts *atomic.Int32 // imports.restarts

	wait       time.Duration // current backoff
	persistent int           // consecutive failures that are not transient
	logged     string        // the last error that was logged
}

// next is the status to report after a failure, and the delay before the next attempt.
type next struct {
	state, message string
	wait           time.Duration
}

const (
	minWait, maxWait = 200 * time.Millisecond, 10 * time.Second
	beginWait        = 5 * time.Second          // for a requested base backup to start
	slowWait         = time.Minute              // maximum delay after a persistent but cheap failure
	never            = time.Duration(1<<63 - 1) // until the user attaches again
)

// backupWaits lists the delays after consecutive failed base backups. After the last, only another attach starts one.
var backupWaits = []time.Duration{time.Second, 5 * time.Second, 30 * time.Second}

// after schedules the next attempt, given the error and duration of the last.
func (t *retries) after(err error, took time.Duration) next {
	if took > maxWait {
		t.wait = 0
	}
	t.wait = min(max(minWait, 2*t.wait), maxWait)
	switch {
	case errors.Is(err, ingest.ErrRestartImport):
		return t.afterRestart(err)
	case errors.Is(err, errBackupWALRemoved):
		return t.afterWALRemoved(err)
	}
	if needsOperator(err) {
		t.wait = maxWait
		return next{state: StateStopped, message: err.Error(), wait: t.wait}
	}
	if p := t.control.view().Phase; p != importingFirst && p != importingNext || stream.Passing(err) {
		t.persistent = 0
		return next{state: stateWaiting, message: err.Error(), wait: t.wait}
	}
	return t.afterPersistent(err, took)
}

// afterPersistent schedules the next base backup after a failure that is not transient.
func (t *retries) afterPersistent(err error, took time.Duration) next {
	n := next{state: stateWaiting}
	t.persistent++
	if t.persistent > 1 { // the failure is repeatable
		n.state = StateStopped
	}
	switch _, costly := errors.AsType[failedBackup](err); {
	case costly && t.persistent > len(backupWaits):
		n.wait = never
		n.message = fmt.Sprintf("%v\nThe base backup has failed %d times in a row and will not be retried. "+
			`Correct the problem, then run "everpage attach" again with the same CONNINFO`, err, t.persistent)
		return n
	case costly:
		n.wait = max(took, backupWaits[t.persistent-1]) // load the primary at most half of the time
	default:
		n.wait = min(t.wait<<min(t.persistent, 10), slowWait)
	}
	n.message = fmt.Sprintf("%v\nRetrying in %s. To retry immediately after correcting the problem, run \"everpage attach\" with the same CONNINFO", err, n.wait.Round(100*time.Millisecond))
	return n
}

// afterRestart backs off after a base backup was discarded because a database was copied during it.
func (t *retries) afterRestart(err error) next {
	n := int(t.restarts.Add(1))
	if n < manyRestarts {
		return next{state: stateWaiting, message: err.Error(), wait: t.wait}
	}
	wait := restartWait(n)
	return next{state: StateStopped, wait: wait, message: fmt.Sprintf(
		"%v; this happened %d times in a row, and the next base backup starts in %s: "+
			"do not create databases by file copy (STRATEGY = FILE_COPY; always before PostgreSQL 15) until it is complete", err, n, wait)}
}

// afterWALRemoved discards a base backup that cannot become consistent, and backs off.
func (t *retries) afterWALRemoved(err error) next {
	branch := t.control.inUse()
	if p, ok := t.store.Progress(branch); ok && p.Consistent == 0 {
		err = errors.Join(err, t.store.DropBranch(branch))
	}
	wait := restartWait(manyRestarts + int(t.restarts.Add(1)) - 1)
	return next{state: StateStopped, wait: wait, message: fmt.Sprintf("%v; the next base backup starts in %s: "+
		"increase max_slot_wal_keep_size on the primary, or reduce its write load during the backup", err, wait)}
}

// manyRestarts is the number of discarded base backups at which exponential backoff starts.
const manyRestarts = 3

// restartWait returns the delay after n discarded base backups. n must be at least manyRestarts.
func restartWait(n int) time.Duration {
	return min(time.Hour, time.Minute<<min(n-manyRestarts, 6))
}

// pause waits for the given time, or until Follow.Epoch changes, as it does when the user requests a retry.
func (t *retries) pause(ctx context.Context, wait time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	epoch := t.cluster.State().Follow.Epoch
	if _, err := t.cluster.Until(ctx, func(s *cluster.State) bool { return s.Follow.Epoch != epoch }); err != nil {
		<-ctx.Done()
	}
}

// needsOperator reports whether an error requires intervention. Such errors are still retried, slowly.
func needsOperator(err error) bool {
	var corrupt *wal.CorruptError
	return stream.Refused(err) || errors.As(err, &corrupt) || errors.Is(err, errIngest)
}

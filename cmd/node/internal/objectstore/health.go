package objectstore

import (
	"context"
	"errors"
	"sync"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// silentLimit is how long archiving may stand still without an error, beyond --archive-every.
const silentLimit = 2 * time.Minute

var errNoAnswer = errors.New("a request to the object store is not completing")

// observation is the status of the archiver or the uploader at one moment.
type observation struct {
	advanced time.Time     // when it last made progress
	err      error         // of the last attempt
	patience time.Duration // for which it may have work without progress or error; 0: it has none
}

// progress turns successive observations into the reports of a duty.
type progress struct {
	advanced time.Time
	waiting  time.Time // since when it has had work and made no progress; zero if it has none
}

func (p *progress) report(board *duty.Board, kind duty.Kind, o observation) {
	idle := o.err == nil && o.patience == 0
	if idle || !o.advanced.Equal(p.advanced) {
		*p = progress{advanced: o.advanced}
		board.ReportSince(kind, "", nil, o.advanced)
	}
	if idle {
		return
	}
	if p.waiting.IsZero() {
		p.waiting = time.Now()
	}
	switch waited := time.Since(p.waiting); {
	case errors.Is(o.err, backup.ErrConflict) && waited < duty.Grace: // another node was faster
	case o.err != nil:
		board.Report(kind, "", o.err)
	case waited >= o.patience:
		board.ReportSince(kind, "", errNoAnswer, p.waiting)
	default:
		board.ReportSince(kind, "", nil, o.advanced)
	}
}

type health struct {
	mu              sync.Mutex
	archive, upload progress
}

// ReportDuties copies the status of the archiver, the uploader and the restorer to the duty board.
func (o *Objects) ReportDuties() {
	o.health.mu.Lock()
	defer o.health.mu.Unlock()
	o.reportLosses()
	board := o.opt.Duties
	if st, ok := o.opt.Archive.Status(); ok && o.cluster.IsLeader() {
		seen := observation{advanced: st.Moved, err: st.Err}
		if st.Lag() > 0 {
			seen.patience = o.opt.ArchiveEvery + silentLimit
		}
		o.health.archive.report(board, duty.Archive, seen)
		board.Report(duty.HoldSlot, "", o.opt.HoldError())
	} else {
		o.health.archive = progress{}
		board.Forget(duty.Archive, "")
		board.Forget(duty.HoldSlot, "")
	}
	up := o.Uploader.Status()
	o.health.upload.report(board, duty.Upload, observation{advanced: up.Last, err: up.Err})
	_, err := o.Restorer.Status()
	if store.IsDamage(err) {
		err = duty.WithRemedy(err, duty.State{Kind: duty.Repair}.Remedy())
	}
	board.Report(duty.Fill, "from the object store", err)
	if s3, ok := o.Backend.guard.Store.(*store.S3); ok && !o.named() { // the caller sees an error only after all retries
		board.Report(duty.Node, "completing a request to the object store", s3.Stalled())
	}
}

// watchDuties calls ReportDuties until ctx ends, so that the start of a failure is known when it is first asked for.
func (o *Objects) watchDuties(ctx context.Context) error {
	every := time.Second
	if o.named() { // there may be hundreds
		every = duty.Grace / 3
	}
	for retry.Sleep(ctx, retry.UntilTick(every)) == nil {
		o.ReportDuties()
		o.reopenBranches(ctx)
	}
	return context.Cause(ctx)
}

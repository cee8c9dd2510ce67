package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file shares the work of archiving. The running Archiver takes turns with its helpers, which are the idle Archivers
// of other nodes, at compressing and uploading whole segments. It alone decides when a segment may be stored, so the
// archive still grows in order. If a helper fails or is late, it archives that segment itself.
//
// Both write the same object, so a late helper does no harm. Pieces of unfinished segments are never delegated, since
// they amount to less than one segment in each Options.Every.

const (
	// helperTimeout is how long a helper may take for every 16 MB of a segment, once the previous segment is stored.
	helperTimeout = 5 * time.Second
	// minHelperTime is how much of Options.Every must remain for a segment to be given to a helper.
	minHelperTime = time.Second
	// lastingFailures is more consecutive failures of a helper than one restart of it causes.
	lastingFailures = 4
)

// Self stands for the running Archiver in Options.Helpers.
const Self = ""

// helperBackoff is how long a helper is passed over after consecutive failures.
var helperBackoff = retry.Backoff{Min: 30 * time.Second, Max: 30 * time.Minute}

var errHelperLate = errors.New("it did not store the segment in time")

// helperFailures records the helpers whose last attempt has failed.
type helperFailures struct {
	mu sync.Mutex
	of map[string]helperFailure
}

type helperFailure struct {
	count   int
	retryAt time.Time
	err     error
}

func (f *helperFailures) record(helper string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.of, helper)
		return
	}
	count := f.of[helper].count + 1
	f.of[helper] = helperFailure{count, time.Now().Add(helperBackoff.After(count)), err}
}

func (f *helperFailures) excludes(helper string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return time.Now().Before(f.of[helper].retryAt)
}

func (f *helperFailures) none() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.of) == 0
}

// distinct returns each helper of a round of turns once.
func distinct(turns []string) []string { return slices.Compact(slices.Sorted(slices.Values(turns))) }

// FailingHelpers returns the last errors of the helpers that are passed over after repeated failures, or nil.
func (a *Archiver) FailingHelpers() error {
	if a.failures.none() {
		return nil
	}
	helpers := distinct(a.opt.Helpers())
	a.failures.mu.Lock()
	defer a.failures.mu.Unlock()
	var errs []error
	for _, helper := range helpers {
		f := a.failures.of[helper]
		if f.count >= lastingFailures && time.Now().Before(f.retryAt) {
			errs = append(errs, fmt.Errorf("the node at %s has failed %d times in a row: %v", helper, f.count, f.err))
		}
	}
	return errors.Join(errs...)
}

// helpers lists the turns of those that may be asked now.
func (a *Archiver) helpers() []string {
	if a.opt.Helpers == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(a.opt.Helpers()), a.failures.excludes)
}

// helperTime returns how long the archive may wait for a helper. After a pause, an upload is due at once, but its WAL has
// only just arrived.
func (a *Archiver) helperTime() time.Duration {
	deadline := a.caughtUp.Add(a.opt.Every - a.opt.HeldBack)
	return max(a.untilDue(), time.Until(deadline))
}

// helperFor returns whose turn a segment is. ok is false if it is this Archiver's own.
func (a *Archiver) helperFor(start pg.LSN) (helper string, ok bool) {
	helpers := a.helpers()
	if len(helpers) == 0 || a.helperTime() < minHelperTime {
		return "", false
	}
	helper = helpers[a.opt.ID.SegmentSize.Number(start)%uint64(len(helpers))]
	return helper, helper != Self
}

// delegate has a helper archive a segment after the previous one is stored. It also returns how long that has delayed
// the archive, whether or not it has succeeded.
func (a *Archiver) delegate(ctx context.Context, helper string, start pg.LSN, previous stored) (delay time.Duration, err error) {
	call, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		if previous.wait(call) != nil {
			return
		}
		began := time.Now()
		timeout := helperTimeout * time.Duration(max(1, a.opt.ID.SegmentSize/inMemory))
		_ = retry.Sleep(call, min(timeout, a.helperTime()))
		cancel(errHelperLate)
		delay = time.Since(began)
	})
	_, err = a.opt.Delegate(call, helper, start, func() error { return previous.wait(call) })
	if err != nil && call.Err() != nil {
		err = context.Cause(call)
	}
	cancel(nil)
	watcher.Wait()
	if err == nil {
		err = a.confirm(ctx, start)
	}
	if ctx.Err() != nil {
		return delay, context.Cause(ctx)
	}
	a.failures.record(helper, err)
	if err != nil {
		a.opt.Log.Warn("another node could not archive a WAL segment, so this node does", "node", helper, "start", start, "error", err)
		return delay, err
	}
	a.update(func(s *Status) { s.Segments++ })
	return delay, nil
}

// confirm checks that a helper's segment can be read here. The helper may have been given another object store.
func (a *Archiver) confirm(ctx context.Context, start pg.LSN) error {
	id := a.opt.ID
	_, err := readHead(ctx, a.opt.Store, id.segmentName(a.opt.History.Timeline, id.SegmentSize.Number(start)))
	if err != nil {
		return fmt.Errorf("the segment that it stored cannot be read here: %w", err)
	}
	return nil
}

// Help is the other end of Options.Delegate. It compresses the segment that starts at an LSN, calls await, and then stores
// the segment. It returns the size of the object. It does not need Run, and leaves the Status alone.
func (a *Archiver) Help(ctx context.Context, src wal.Source, start pg.LSN, await func() error) (uploaded int64, err error) {
	id, tli := a.opt.ID, a.opt.History.Timeline
	if id.SegmentSize.Offset(start) != 0 {
		return 0, fmt.Errorf("%s is not the start of a segment", start)
	}
	err = assemble(a.opt.Dir, id, tli, src, start, start+pg.LSN(id.SegmentSize), func(h head, body store.Body) error {
		if err := await(); err != nil {
			return err
		}
		uploaded = body.Size()
		return a.putOnce(ctx, id.segmentName(tli, id.SegmentSize.Number(start)), h, body)
	})
	return uploaded, err
}

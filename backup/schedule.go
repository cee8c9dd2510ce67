package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"everpage/backup/store"
	"everpage/wal/pg"
)

// The uploader works in rounds. Every round brings the metadata and the root up to date, which is cheap. Pages are uploaded much
// less often, because a layer compresses better the more versions of each page it has: a cut fixes an LSN that all shards must
// reach, and a round uploads only the shards that are below it.

const (
	lookEvery  = time.Second
	roundEvery = time.Minute // at most between two rounds while there is something new
)

// schedule is what decides when the next round and the next cut are due.
type schedule struct {
	cuts    map[uint32]pg.LSN // by branch
	cutAt   time.Time
	roundAt time.Time // when the last round began

	mergedAt     time.Time
	mergedFor    string // the horizons and pins at that time
	mergeFailed  bool   // some merges are to be tried again after Options.Every
	mergePending bool   // layers were added since, or merges were left to the next round
}

// Run uploads until ctx ends. What fails is tried again, slower and slower.
func (u *Uploader) Run(ctx context.Context) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	var notBefore time.Time
	failures := 0
	for {
		var asked chan error
		var err error
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case asked = <-u.now:
			if err := u.awaitArchive(ctx); err != nil {
				asked <- err
				continue
			}
			err = u.upload(ctx)
			for range maxOvertaken {
				if ctx.Err() == nil && (errors.Is(err, ErrConflict) || errors.Is(err, store.ErrNotExist)) {
					err = u.upload(ctx)
				}
			}
		case <-tick.C:
			u.look()
			// After a failure the root may be missing although all layers are there.
			if due := u.roundDue(); time.Now().Before(notBefore) || failures == 0 && !due {
				continue
			}
			err = u.dueRound(ctx)
		}
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		u.note(err)
		if asked != nil {
			asked <- err
		}
		if err != nil {
			failures++
			wait := backoff.After(failures)
			u.opt.Log.Warn("the backup is lagging", "error", err, "retry_in", wait)
			notBefore = time.Now().Add(wait)
			continue
		}
		failures = 0
	}
}

// maxOvertaken is how often an upload that somebody waits for is made again at once, where a collection or another node was faster. Others have their time.
const maxOvertaken = 2

// upload uploads all that is new, and does all merges that are due.
func (u *Uploader) upload(ctx context.Context) error {
	u.cut()
	return u.round(ctx, true)
}

// dueRound is a round that nobody waits for. It uploads pages only if that is due.
func (u *Uploader) dueRound(ctx context.Context) error {
	if u.cutDue() {
		u.cut()
	}
	return u.round(ctx, false)
}

// round brings every branch up to its cut, then says so in a root. Merges and image layers come after that. Unless somebody
// waits for the round, it may leave merges to a later one.
func (u *Uploader) round(ctx context.Context, awaited bool) error {
	defer u.setBegan(time.Time{})
	u.schedule.roundAt = time.Now()
	clear(u.blocks)
	if u.opt.Owns != nil {
		if err := u.opt.Owns(ctx); err != nil {
			return err
		}
	}
	var errs []error
	for _, b := range u.opt.History.Branches() {
		if err := u.branch(ctx, b); err != nil {
			errs = append(errs, fmt.Errorf("branch %d: %w", b, err))
		}
	}
	failed := errors.Join(errs...)
	if err := u.writeRoot(ctx); err != nil || isUnavailable(failed) {
		return errors.Join(failed, err)
	}
	began := time.Now()
	if s := &u.schedule; awaited || u.mergeDue() {
		s.mergedFor, s.mergePending = u.retention(), false
		err := u.mergeAll(ctx, func() bool {
			u.look()
			s.mergePending = s.mergePending || !awaited && time.Since(began) >= roundEvery && u.cutDue()
			return s.mergePending
		})
		if s.mergedAt, s.mergeFailed = time.Now(), err != nil; err != nil && ctx.Err() == nil { // the backup is complete all the same
			u.opt.Log.Warn("could not merge layers; the object store keeps them as they are for now", "error", err)
		}
	}
	u.renewImages(ctx)
	return errors.Join(failed, u.writeRoot(ctx))
}

// cut makes all that was ingested by now due for upload.
func (u *Uploader) cut() {
	u.look()
	u.schedule.cuts, u.schedule.cutAt = maps.Collect(u.newest), time.Now()
}

// newest yields the last LSN at which each branch was resumable. It leaves out those whose import has not ended.
func (u *Uploader) newest(yield func(branch uint32, at pg.LSN) bool) {
	for b, seen := range u.seen {
		p, ok := u.opt.History.Progress(b)
		if at := seen[len(seen)-1]; ok && p.Consistent != 0 && at >= p.Consistent && !yield(b, at) {
			return
		}
	}
}

// cutDue reports whether new pages have waited long enough. Those of a new branch do not wait.
func (u *Uploader) cutDue() bool {
	for b, at := range u.newest {
		cut, ok := u.schedule.cuts[b]
		if !ok || at > cut && (uint64(at-cut) >= u.opt.Bytes || time.Since(u.schedule.cutAt) >= u.opt.Every) {
			return true
		}
	}
	return false
}

// mergeDue reports whether the layers or the retention have changed since the last merges.
func (u *Uploader) mergeDue() bool {
	s := &u.schedule
	return s.mergePending || time.Since(s.mergedAt) >= u.opt.Every && (s.mergeFailed || u.retention() != s.mergedFor)
}

// retention is the horizons and pins of all branches as a comparable value; "" if nothing has expired yet.
func (u *Uploader) retention() (text string) {
	for _, b := range u.opt.History.Branches() {
		if p, _ := u.opt.History.Progress(b); p.Horizon != 0 {
			text += fmt.Sprintln(b, p.Horizon, p.Pins)
		}
	}
	return text
}

// roundDue reports whether a round has work that should not wait.
func (u *Uploader) roundDue() bool {
	behind, waited := u.behind(), time.Since(u.schedule.roundAt) >= min(u.opt.Every, roundEvery)
	return behind && (waited || u.cutDue()) || waited && u.mergeDue()
}

// behind reports whether this node has versions that it has yet to upload.
func (u *Uploader) behind() (behind bool) {
	for _, b := range u.opt.History.Branches() {
		p, ok := u.opt.History.Progress(b)
		if !ok || p.Consistent == 0 {
			continue
		}
		for _, shard := range u.opt.Registry.Mine(b) {
			behind = behind || u.opt.Registry.Current(b, shard).LSN < p.Readable
		}
	}
	return behind
}

// maxSeen bounds what is remembered of where a branch was resumable.
const maxSeen = 600

// look remembers where the branches can be resumed: between records.
func (u *Uploader) look() {
	for _, b := range u.opt.History.Branches() {
		p, ok := u.opt.History.Progress(b)
		if !ok || p.Consistent == 0 {
			continue
		}
		if l := u.seen[b]; len(l) == 0 || l[len(l)-1] < p.Resume {
			if l = append(l, p.Resume); len(l) > maxSeen {
				l = l[len(l)-maxSeen:]
			}
			u.seen[b] = l
		}
	}
}

const archiveWait = 20 * time.Second

// awaitArchive waits until the WAL of what was ingested by now is archived, where this node is the one that archives.
func (u *Uploader) awaitArchive(ctx context.Context) error {
	if !u.opt.Registry.Leads() {
		return nil
	}
	u.look()
	want := map[uint32]pg.LSN{}
	for b, l := range u.seen {
		want[b] = l[len(l)-1]
	}
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	end := time.Now().Add(archiveWait)
	for {
		for b, at := range want {
			if u.opt.Archived(b) >= at {
				delete(want, b)
			}
		}
		if len(want) == 0 {
			return nil
		}
		u.opt.Hurry()
		for b, at := range want {
			if time.Now().After(end) {
				return fmt.Errorf("the archived WAL of branch %d ends at %s; a backup up to %s is waiting for more WAL", b, u.opt.Archived(b), at)
			}
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}

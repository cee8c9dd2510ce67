package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
	"everpage/wal/retry"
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
	opt     *Options
	seen    map[uint32][]pg.LSN // where each branch was resumable, oldest first
	cuts    map[uint32]pg.LSN   // by branch
	awaited map[uint32]pg.LSN   // during an upload that somebody waits for: up to where the WAL was found archived
	cutAt   time.Time
	roundAt time.Time // when the last round began

	mergedAt     time.Time
	mergedFor    string // the horizons and pins at that time
	mergeFailed  bool   // some merges are to be tried again
	mergePending bool   // layers were added since, or merges were left to the next round
}

// Run uploads until ctx is done, retrying failures with backoff.
func (u *Uploader) Run(ctx context.Context) error {
	tick := retry.NewTicker(lookEvery)
	defer tick.Stop()
	var notBefore time.Time
	failures := 0
	for {
		var asked chan error
		var err error
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case task := <-u.tasks:
			task(ctx)
			continue
		case asked = <-u.now:
			if err := u.schedule.awaitArchive(ctx); err != nil {
				asked <- err
				continue
			}
			err = u.uploadAwaited(ctx)
			u.schedule.awaited = nil
		case <-tick.C:
			u.schedule.look()
			// After a failure the root may be missing although all layers are there.
			due := u.schedule.roundDue() || u.urgent()
			if time.Now().Before(notBefore) || (failures == 0 && !due) {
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

// maxOvertaken is how often an upload that somebody waits for is made again at once because a collection was faster.
const maxOvertaken = 2

// uploadAwaited is an upload that somebody waits for. It tries again at once in two cases:
//
//   - Shards got other replicas or manifests meanwhile. The cut stays, so only those that are still below it are
//     exported again. This needs no limit: each repetition takes a further change, and a rebalancing ends.
//   - A collection has taken objects that the upload needs. It starts over, up to maxOvertaken times.
func (u *Uploader) uploadAwaited(ctx context.Context) error {
	err := u.upload(ctx)
	overtaken := 0
	for ctx.Err() == nil {
		_, changed := errors.AsType[shardChangedError](err)
		collected := errors.Is(err, ErrConflict) || errors.Is(err, store.ErrNotExist)
		switch {
		case changed:
			err = u.round(ctx, true)
		case collected && overtaken < maxOvertaken:
			overtaken++
			err = u.upload(ctx)
		default:
			return err
		}
	}
	return err
}

// upload uploads all that is new, and does all merges that are due.
func (u *Uploader) upload(ctx context.Context) error {
	u.schedule.cut()
	return u.round(ctx, true)
}

// dueRound is a round that nobody waits for. It uploads pages only if that is due.
func (u *Uploader) dueRound(ctx context.Context) error {
	if u.schedule.cutDue() {
		u.schedule.cut()
	}
	return u.round(ctx, false)
}

// round brings every branch up to its cut, then says so in a root. Merges and image layers come after that. Unless somebody
// waits for the round, it may leave merges to a later one.
func (u *Uploader) round(ctx context.Context, awaited bool) error {
	defer u.setBegan(time.Time{})
	u.schedule.roundAt = time.Now()
	clear(u.blocks)
	clear(u.files)
	clear(u.releases)
	clear(u.extended)
	if u.opt.Owns != nil {
		if err := u.opt.Owns(ctx); err != nil {
			return err
		}
	}
	var errs []error
	for _, b := range u.opt.History.Branches() {
		if err := u.branch(ctx, b); err != nil {
			errs = append(errs, fmt.Errorf("lineage %d: %w", b, err))
		}
	}
	failed := errors.Join(errs...)
	if err := u.writeRoot(ctx); err != nil || isUnavailable(failed) {
		return errors.Join(failed, err)
	}
	began := time.Now()
	if s := &u.schedule; awaited || s.mergeDue() {
		s.mergedFor, s.mergePending = s.retention(), false
		err := u.merges.run(ctx, func() bool {
			s.mergePending = s.mergePending || (!awaited && time.Since(began) >= roundEvery && s.behind())
			return s.mergePending
		})
		s.mergedAt, s.mergeFailed = time.Now(), err != nil
		u.report("merging layers", err) // the backup is complete all the same
	}
	u.report("uploading image layers", u.renewImages(ctx))
	return errors.Join(failed, u.writeRoot(ctx))
}

// cut makes all that was ingested by now due for upload.
func (s *schedule) cut() {
	s.look()
	s.cuts, s.cutAt = maps.Collect(s.newest), time.Now()
}

// newest yields the last LSN at which each branch was resumable. It leaves out those whose import has not ended.
func (s *schedule) newest(yield func(branch uint32, at pg.LSN) bool) {
	for b, seen := range s.seen {
		p, ok := s.opt.History.Progress(b)
		if at := seen[len(seen)-1]; ok && p.Consistent != 0 && at >= p.Consistent && !yield(b, at) {
			return
		}
	}
}

// cutDue reports whether new pages have waited long enough. Those of a new branch do not wait.
func (s *schedule) cutDue() bool {
	for b, at := range s.newest {
		cut, ok := s.cuts[b]
		if !ok || at > cut && (uint64(at-cut) >= s.opt.Shared.part(s.opt.Bytes) || time.Since(s.cutAt) >= s.opt.Every) {
			return true
		}
	}
	return false
}

// mergeDue reports whether the layers or the retention have changed since the last merges.
func (s *schedule) mergeDue() bool {
	return s.mergePending || time.Since(s.mergedAt) >= min(s.opt.Every, roundEvery) && (s.mergeFailed || s.retention() != s.mergedFor)
}

// retention is the horizons and pins of all branches as a comparable value; "" if nothing has expired yet.
func (s *schedule) retention() (text string) {
	for _, b := range s.opt.History.Branches() {
		if p, _ := s.opt.History.Progress(b); p.Horizon != 0 {
			text += fmt.Sprintln(b, p.Horizon, p.Pins)
		}
		if s.opt.History.Prunable(b) {
			text += fmt.Sprintln("expired", collectedFor(s.opt.History, b))
		}
	}
	return text
}

// roundDue reports whether a round has work that should not wait.
func (s *schedule) roundDue() bool {
	behind, waited := s.behind(), time.Since(s.roundAt) >= min(s.opt.Every, roundEvery)
	return behind && (waited || s.cutDue()) || waited && s.mergeDue()
}

// behind reports whether this node has versions that it has yet to upload.
func (s *schedule) behind() (behind bool) {
	for _, b := range s.opt.History.Branches() {
		p, ok := s.opt.History.Progress(b)
		if !ok || p.Consistent == 0 {
			continue
		}
		for _, shard := range s.opt.Registry.Mine(b) {
			behind = behind || s.opt.Registry.Current(b, shard).LSN < p.Readable
		}
	}
	return behind
}

// maxSeen bounds what is remembered of where a branch was resumable.
const maxSeen = 600

// look remembers where the branches can be resumed: between records.
func (s *schedule) look() {
	maps.DeleteFunc(s.seen, func(b uint32, _ []pg.LSN) bool {
		_, exists := s.opt.History.Progress(b)
		return !exists
	})
	for _, b := range s.opt.History.Branches() {
		p, ok := s.opt.History.Progress(b)
		if !ok || p.Consistent == 0 {
			continue
		}
		if l := s.seen[b]; len(l) == 0 || l[len(l)-1] < p.Resume {
			if l = append(l, p.Resume); len(l) > maxSeen {
				l = l[len(l)-maxSeen:]
			}
			s.seen[b] = l
		}
	}
}

// archived is where the archived WAL of a branch ends. An archiver that has just restarted does not know that yet.
func (s *schedule) archived(branch uint32) pg.LSN {
	return max(s.opt.Archived(branch), s.awaited[branch])
}

// archiveWait is how long the archive may stand still while an upload waits for it.
const archiveWait = 20 * time.Second

// awaitArchive waits until the WAL of what was ingested by now is archived, where this node is the one that archives.
func (s *schedule) awaitArchive(ctx context.Context) error {
	if !s.opt.Registry.Leads() {
		return nil
	}
	s.look()
	want := map[uint32]pg.LSN{}
	root, _ := s.opt.Root()
	for b, l := range s.seen {
		// An ended lineage that is all in layers needs no WAL, and a recovery may have found none.
		if b == root.Main || s.opt.Registry.Current(b, placement.Metadata).LSN < l[len(l)-1] {
			want[b] = l[len(l)-1]
		}
	}
	awaited := maps.Clone(want)
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	end, reached := time.Now().Add(archiveWait), map[uint32]pg.LSN{}
	for {
		for b, at := range want {
			archived := s.opt.Archived(b)
			if archived > reached[b] {
				end, reached[b] = time.Now().Add(archiveWait), archived
			}
			if archived >= at {
				delete(want, b)
			}
		}
		if len(want) == 0 {
			s.awaited = awaited
			return nil
		}
		s.opt.Hurry()
		for b, at := range want {
			if time.Now().After(end) {
				return fmt.Errorf("the archived WAL of lineage %d ends at %s; a backup up to %s is waiting for more WAL", b, s.opt.Archived(b), at)
			}
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
	}
}

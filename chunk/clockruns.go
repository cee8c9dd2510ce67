package chunk

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"everpage/wal/pg"
)

// This file divides the commit index into runs, at the places where the primary's clock was set back, and searches
// one run by time. The running maximum of the index cannot do that: after one commit in the future, it hides all
// earlier times.
//
// The runs are derived from the index, so they also exist for what earlier releases have ingested. Each commit is read
// once for that. The result is cached in a file, which may be lost or outdated without harm.

// ClockTolerance is how much earlier than its predecessor a commit may be dated and still count as in order. PostgreSQL
// reads the clock before it inserts the record, so concurrent commits overtake each other.
const ClockTolerance = 10 * time.Second

const (
	clockTolerance = pg.Timestamp(ClockTolerance / time.Microsecond)
	clockScansFile = "clock-scans.json"
	// clockScansEvery is how much WAL may have to be scanned again after a restart.
	clockScansEvery = 1 << 30
)

// ClockRun is a series of consecutive commits and aborts whose times are in order, within ClockTolerance.
type ClockRun struct{ First, Last Commit }

// clockScans holds the runs that have been found so far.
type clockScans struct {
	mu      sync.Mutex
	runs    map[uint32][]ClockRun // by lineage; nil until the file was read
	unsaved pg.LSN                // bytes of WAL that were scanned since the file was written
}

// ClockRuns returns the runs of a lineage's retained history, in WAL order. The first begins with the last commit at or
// before Oldest, if there is one. A lineage without commits has no runs.
func (s *Store) ClockRuns(ctx context.Context, branch uint32) ([]ClockRun, error) {
	end, err := s.readable(branch)
	if err != nil {
		return nil, err
	}
	for ctx.Err() == nil {
		runs, done, err := s.extendRuns(branch, end)
		if err != nil || done {
			return runs, err
		}
	}
	return nil, context.Cause(ctx)
}

// extendRuns scans one more batch of commits. done means that the runs cover all commits up to end.
func (s *Store) extendRuns(branch uint32, end pg.LSN) (runs []ClockRun, done bool, err error) {
	scans := &s.clockScans
	scans.mu.Lock()
	defer scans.mu.Unlock()
	if scans.runs == nil {
		scans.runs = s.loadClockScans()
	}
	runs, err = s.knownRuns(branch)
	if err != nil {
		return nil, false, err
	}
	var scanned pg.LSN
	if len(runs) > 0 {
		scanned = runs[len(runs)-1].Last.End
	}
	batch, err := s.nextCommits(branch, scanned, end)
	if err != nil {
		return nil, false, err
	}
	for _, c := range batch {
		if len(runs) == 0 || c.Time < runs[len(runs)-1].Last.Time-clockTolerance {
			runs = append(runs, ClockRun{First: c})
		}
		runs[len(runs)-1].Last = c
	}
	scans.runs[branch] = slices.Clone(runs)
	if len(batch) == 0 {
		return runs, true, nil
	}
	scans.unsaved += batch[len(batch)-1].End - batch[0].Start
	if scans.unsaved >= clockScansEvery {
		s.saveClockScans()
	}
	return runs, false, nil
}

// knownRuns returns a copy of the cached runs that still describe a lineage. A new lineage inherits its parent's.
func (s *Store) knownRuns(branch uint32) ([]ClockRun, error) {
	r, err := s.reader()
	if err != nil {
		return nil, err
	}
	defer r.release()
	p, _ := s.Progress(branch)
	oldest, hasOldest, err := r.commitAt(branch, s.Oldest(branch))
	if err != nil {
		return nil, err
	}
	runs, cached := s.clockScans.runs[branch]
	runs = slices.Clone(runs)
	if !cached && p.Fork != 0 {
		shared, _, err := r.commitAt(branch, p.Fork)
		if err != nil {
			return nil, err
		}
		runs = runsUpTo(s.clockScans.runs[p.Parent], shared.Commit)
	}
	runs = slices.DeleteFunc(runs, func(run ClockRun) bool { return run.Last.End < oldest.End })
	if len(runs) > 0 {
		last := runs[len(runs)-1].Last
		stored, _, err := r.commitAt(branch, min(last.End, p.Readable))
		if err != nil {
			return nil, err
		}
		if stored.Commit != last { // the lineage was replaced, or lost its end in a crash
			runs = nil
		}
	}
	switch {
	case !hasOldest:
	case len(runs) == 0 || runs[0].First.End > oldest.End:
		runs = []ClockRun{{First: oldest.Commit, Last: oldest.Commit}}
	default:
		runs[0].First = oldest.Commit
	}
	return runs, nil
}

// runsUpTo returns a copy of the runs without the commits that follow last.
func runsUpTo(runs []ClockRun, last Commit) (shared []ClockRun) {
	for _, run := range runs {
		if run.First.End > last.End {
			break
		}
		if run.Last.End > last.End {
			run.Last = last
		}
		shared = append(shared, run)
	}
	return shared
}

// nextCommits returns the first commits and aborts that end in (after, at], in WAL order. The result is empty only if
// there are none.
func (s *Store) nextCommits(branch uint32, after, at pg.LSN) ([]Commit, error) {
	first, ok, err := s.firstCommit(branch, func(e *commitEntry) bool { return e.End > after })
	if err != nil || !ok || first.End > at {
		return nil, err
	}
	r, err := s.reader()
	if err != nil {
		return nil, err
	}
	defer r.release()
	batch, err := r.appendCommits(nil, branch, after, min(at, first.End+commitBatch))
	slices.Reverse(batch)
	return batch, err
}

// FirstCommitInRun returns the first commit or abort of a run, in WAL order, whose time is later than t. ok is false if
// there is none.
func (s *Store) FirstCommitInRun(branch uint32, run ClockRun, t pg.Timestamp) (c Commit, ok bool, err error) {
	c, ok, err = s.FirstCommitAfter(branch, t, false)
	if err != nil || !ok || c.End > run.Last.End {
		return Commit{}, false, err
	}
	if c.End >= run.First.End && c.Time > t {
		return c, true, nil
	}

	// An earlier commit has raised the running maximum beyond t. The times themselves are only roughly in order, so a
	// binary search finds a place that is early enough, and a scan the exact commit.
	near, ok, err := s.firstCommit(branch, func(e *commitEntry) bool {
		return e.End > run.Last.End || (e.End >= run.First.End && e.Time > t-clockTolerance)
	})
	if err != nil || !ok {
		return Commit{}, false, err
	}
	for after := near.Start; ; {
		batch, err := s.nextCommits(branch, after, run.Last.End)
		if err != nil || len(batch) == 0 {
			return Commit{}, false, err
		}
		if i := slices.IndexFunc(batch, func(c Commit) bool { return c.Time > t }); i >= 0 {
			return batch[i], true, nil
		}
		after = batch[len(batch)-1].End
	}
}

// loadClockScans reads the cache file. After an error the index is simply scanned again.
func (s *Store) loadClockScans() map[uint32][]ClockRun {
	var runs map[uint32][]ClockRun
	if !s.readHint(clockScansFile, &runs) || runs == nil {
		return map[uint32][]ClockRun{}
	}
	return runs
}

// saveClockScans writes the cache file, without the commits that a crash could take back. clockScans.mu must be held.
func (s *Store) saveClockScans() {
	scans := &s.clockScans
	scans.unsaved = 0
	maps.DeleteFunc(scans.runs, func(branch uint32, _ []ClockRun) bool { return s.branch(branch).current() == nil })
	saved := map[uint32][]ClockRun{}
	for branch, runs := range scans.runs {
		durable, _ := s.Durable(branch)
		last, _, err := s.Neighbours(branch, durable.Readable)
		if err == nil && last != nil {
			saved[branch] = runsUpTo(runs, *last)
		}
	}
	if err := s.writeHint(clockScansFile, saved); err != nil {
		s.log.Warn("could not save the scan of commit times", "err", err)
	}
}

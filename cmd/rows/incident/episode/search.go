package episode

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file is the entry point of the package. Search.Find reads as much history as it needs, finds the departures in
// the span, and drives the stages that turn them into episodes.

// Search asks what departs from routine in a span.
type Search struct {
	History History
	Span    Bucket // the commits that end in (Start, End], from First to Last

	// OfTable is set if the user has named a table in which they saw damage. It has that table's transactions without
	// notes, whose rows the caller has counted. In this table, any departure is a possible accident, however few its
	// rows.
	OfTable []*Transaction
	// Wanted, unless it is nil, keeps only the episodes that have such a member.
	Wanted func(*Transaction) bool
	// IsRecord reports whether a family is the table of a migration tool. It may be nil.
	IsRecord func(family string) bool
}

// Result is what a Search finds.
type Result struct {
	Episodes []*Episode      // the possible accidents, the likeliest first and the undone ones last
	Runs     []Run           // unusual runs that are in no episode, the longest first
	Routine  map[pg.LSN]bool // the notes of routine transactions, by the ends of their commit records
	Steady   []Activity      // those of small transactions, the most frequent first
	Known    time.Duration   // the length of the history that was read
}

// Run is a burst of small transactions with one activity.
type Run struct {
	Activity
	Bucket
}

// Nearby is the time within which other losses may be parts of the same accident, although they are not selected.
const Nearby = 5 * time.Minute

// maxEpisodes bounds the cost of a search.
const maxEpisodes = 16

// finder is a Search with the history that it has read so far.
type finder struct {
	*Search
	*norm
	notes   map[pg.LSN]*Transaction // the transactions that judgeCounted has seen, by the ends of their commit records
	routine map[pg.LSN]bool         // those of them that are routine
	damaged map[string]bool         // the families of OfTable

	departed []departure // the others, and after addSmall the members of runs
	runs     []Run       // the unusual runs that reach into the span, the largest first
}

// departure is a transaction that is not routine.
type departure struct {
	*Transaction
	began time.Time // its commit time, unless findBeginnings has found an earlier time
	job   bool      // it is one of many alike
	cut   bool      // its job began before the span
	run   *runPart  // the run in which it was found; nil if it departs by itself
}

// minJob is the number of transactions from which a burst is a job.
const minJob = 10

// learn reads the history backward, and judges the span against it. Older history is costly, and serves to explain
// departures as routine. So learn stops after the first or the second period if nothing remains unexplained. Otherwise
// it reads all periods, and judges once more.
func (s *Search) learn(ctx context.Context) (*finder, error) {
	var periods []*Period
	for {
		p, err := s.History.Previous(ctx)
		if err != nil {
			return nil, err
		}
		if p == nil {
			return s.judge(periods), nil
		}
		periods = append(periods, p)
		if len(periods) > 2 {
			continue
		}
		if f := s.judge(periods); !f.unexplained() {
			return f, nil
		}
	}
}

// Find runs the search. It forms episodes twice: first from the counted transactions alone, which tells where to look
// for small ones, and then from both.
func (s *Search) Find(ctx context.Context) (*Result, error) {
	f, err := s.learn(ctx)
	if err != nil {
		return nil, err
	}
	if err := f.findBeginnings(ctx); err != nil {
		return nil, err
	}
	if err := f.addSmall(ctx, f.episodes(nil)); err != nil {
		return nil, err
	}
	r := &Result{Episodes: f.episodes(s.Wanted), Routine: f.routine, Steady: f.steady(), Known: f.length()}
	for _, e := range r.Episodes {
		if err := f.addSmallLoads(ctx, e); err != nil {
			return nil, err
		}
	}
	f.reportOtherRuns(r)
	for _, e := range r.Episodes {
		f.noteHiddenBatches(e)
	}
	return r, nil
}

// judge divides the notes of the span into routine and departures, and finds the unusual runs.
func (s *Search) judge(periods []*Period) *finder {
	f := &finder{Search: s, norm: newNorm(s, periods), notes: map[pg.LSN]*Transaction{}, routine: map[pg.LSN]bool{}, damaged: map[string]bool{}}
	for _, t := range periods[0].Notes {
		if s.Span.includes(t) && (t.Standing == Undo || !isSmall(t)) {
			f.judgeCounted(t)
		}
	}
	for _, t := range s.OfTable {
		for _, e := range t.Effects {
			f.damaged[e.Family] = true
		}
		if !isSmall(t) || (t.rows() >= minJob && f.knows(t.database(), t.Time)) {
			f.judgeCounted(t)
		}
	}
	for _, a := range slices.SortedFunc(maps.Keys(f.small), compareActivities) {
		for _, b := range f.smallDepartures(a) {
			if b.End > s.Span.Start {
				f.runs = append(f.runs, Run{a, b})
			}
		}
	}
	slices.SortStableFunc(f.runs, func(a, b Run) int { return cmp.Compare(b.Count, a.Count) })
	return f
}

// judgeCounted records a transaction as routine or as a departure. In a known database, half as many transactions
// suffice to make its burst a job.
func (f *finder) judgeCounted(t *Transaction) {
	f.notes[t.End] = t
	b, departs := f.burstOf(t)
	if !departs {
		f.routine[t.End] = true
		return
	}
	job := b.Count >= minJob || (b.Count >= minJob/2 && f.knows(t.database(), t.Time))
	f.departed = append(f.departed, departure{Transaction: t, began: t.Time, job: job, cut: job && b.Start < f.Span.Start})
}

// unexplained reports whether the span has a departure or a run that is worth reading more history for.
func (f *finder) unexplained() bool {
	return slices.ContainsFunc(f.departed, func(d departure) bool { return d.Standing == InEffect }) ||
		slices.ContainsFunc(f.runs, func(r Run) bool { return r.Count >= minListedRun || f.damaged[r.Family] })
}

// findBeginnings dates long transactions by the first commit after their first write, so that a slow step of a migration
// does not pass for a pause.
func (f *finder) findBeginnings(ctx context.Context) error {
	const long = 1 << 20 // bytes of WAL
	for i := 1; i < len(f.departed); i++ {
		d := &f.departed[i]
		// First is the LSN of the transaction's first write, and Start that of its commit record.
		if d.First < f.departed[i-1].End || d.Start-d.First < long || d.Time.Sub(f.departed[i-1].Time) <= shortPause {
			continue
		}
		err := f.History.Commits(ctx, d.First, d.End, func(t Transaction) bool {
			d.began = t.Time
			return false
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// reportOtherRuns handles the runs that no episode covers. An episode covers a run if they overlap in time, and it has
// at least half of the run's excess. Any other run is listed in the result if it is large enough. In a known database,
// it also goes into LeftOut of the episodes near it.
func (f *finder) reportOtherRuns(result *Result) {
	for _, r := range f.runs {
		if slices.ContainsFunc(result.Episodes, func(e *Episode) bool { return e.Distance(r.Bucket) == 0 && 2*e.Counts[r.Activity] >= f.excess(r) }) {
			continue
		}
		known := f.knows(r.Database, r.First)
		if r.Count >= MassRows || (known && r.Count >= minListedRun) {
			result.Runs = append(result.Runs, r)
		}
		reach := Nearby
		if r.Verb == Insert {
			reach = longPause
		}
		for _, e := range result.Episodes {
			if known && !f.isRecord(r.Family) && e.Database == r.Database && e.Distance(r.Bucket) <= reach {
				e.LeftOut = append(e.LeftOut, r.Activity)
			}
		}
	}
}

// excess estimates the transactions of a run that are not steady traffic.
func (f *finder) excess(r Run) int64 {
	return max(1, r.Count-int64(f.levels[r.Activity]*r.duration().Seconds()/f.width.Seconds()))
}

func (f *finder) isRecord(family string) bool { return f.IsRecord != nil && f.IsRecord(family) }

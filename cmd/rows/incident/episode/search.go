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
	// OnlyWanted also removes their other members.
	OnlyWanted bool
	// IsRecord reports whether a family is the table of a migration tool. It may be nil.
	IsRecord func(family string) bool
}

// Result is what a Search finds.
type Result struct {
	Episodes []*Episode      // all of them: the undone ones last, and otherwise the largest loss first
	Runs     []Run           // unusual runs that are in no episode, the longest first, and inserts last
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

// maxSurveyedJobs is the number of the latest jobs whose ends are examined. Each costs some hundred pages.
const maxSurveyedJobs = 32

// finder is a Search with the history that it has read so far.
type finder struct {
	*Search
	*norm
	notes   map[pg.LSN]*Transaction // the transactions that judgeCounted has seen, by the ends of their commit records
	routine map[pg.LSN]bool         // those of them that are routine
	damaged map[string]bool         // the families of OfTable
	records map[string]bool         // the cache of isRecord

	departed  map[pg.LSN]*departure // the other notes, and later the small transactions that depart
	sequence  []*departure          // the same, nearly in order, which makes sorting cheap
	runs      []Run                 // those that reach into the span, the largest first
	rewriting map[Run]bool          // the runs that rewrote most of a small table
	examined  int64                 // the writes to small tables whose row versions were read
}

// departure is a transaction that is not routine.
type departure struct {
	*Transaction
	began           time.Time // its commit time, unless findBeginnings has found an earlier time
	run             *runPart  // the run in which it was found, if any
	inJob           bool      // findJobs has put it into one
	pair            *group    // it is one of these two full batches, which their last batch makes a job
	notable         bool      // it rewrote a small table or refilled an emptied one, so it stands out whatever its size
	likeApplication bool      // it refilled a table as the application might, so it is no step of a script
}

func compareDepartures(a, b *departure) int { return cmp.Compare(a.End, b.End) }

// pauseAfter returns how long after a time the departure began. If the clock went back, it returns by how much.
func (d *departure) pauseAfter(last time.Time) time.Duration {
	return max(d.began.Sub(last), last.Sub(d.Time))
}

// depart returns the departure of a transaction, and adds it if there is none yet.
func (f *finder) depart(t *Transaction) *departure {
	d := f.departed[t.End]
	if d == nil {
		d = &departure{Transaction: t, began: t.Time}
		f.departed[t.End] = d
		f.sequence = append(f.sequence, d)
		delete(f.routine, t.End)
	}
	return d
}

func (f *finder) inOrder() []*departure {
	slices.SortFunc(f.sequence, compareDepartures)
	return f.sequence
}

// learn reads the history backward, and judges the span against it. Older history is costly, and serves to explain
// departures as routine. So learn reads the week only if the day before the span leaves something unexplained.
func (s *Search) learn(ctx context.Context) (*finder, error) {
	const withDayBefore = 2 // periods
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
		if len(periods) != withDayBefore {
			continue
		}
		if f := s.judge(periods); !f.unexplained() {
			return f, nil
		}
	}
}

// FindRoutine sets only Result.Routine, for which it reads no pages of tables.
func (s *Search) FindRoutine(ctx context.Context) (*Result, error) {
	f, err := s.learn(ctx)
	if err != nil {
		return nil, err
	}
	if err := f.addSmall(ctx); err != nil {
		return nil, err
	}
	return &Result{Routine: f.routine}, nil
}

// Find runs the search.
func (s *Search) Find(ctx context.Context) (*Result, error) {
	f, err := s.learn(ctx)
	if err != nil {
		return nil, err
	}
	if err := f.findBeginnings(ctx); err != nil {
		return nil, err
	}
	if err := f.findRewrites(ctx); err != nil {
		return nil, err
	}
	if err := f.addSmall(ctx); err != nil {
		return nil, err
	}
	if err := f.joinPairs(ctx); err != nil {
		return nil, err
	}
	r := &Result{Episodes: f.episodes(), Routine: f.routine, Steady: f.steady(), Known: f.length()}
	if s.Wanted != nil {
		r.Episodes = slices.DeleteFunc(r.Episodes, func(e *Episode) bool { return !slices.ContainsFunc(e.Members, s.Wanted) })
	}
	jobs := 0
	for _, e := range slices.Backward(r.Episodes) { // the History may count only the first tables exactly
		if s.OnlyWanted {
			f.narrow(e)
		}
		if e.Job && e.InEffect() && !e.Worst.isDDL() && !e.Load && jobs < maxSurveyedJobs {
			jobs++
			if err := f.addEnds(ctx, e); err != nil {
				return nil, err
			}
		}
		if err := f.addSmallLoads(ctx, e); err != nil {
			return nil, err
		}
		if err := f.countLoss(ctx, e); err != nil {
			return nil, err
		}
	}
	f.reportOtherRuns(r)
	for _, e := range r.Episodes {
		if !e.InEffect() {
			continue
		}
		f.addDoubts(e)
		if err := f.nameLeftOut(ctx, e); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(r.Episodes, func(a, b *Episode) int {
		return cmp.Or(cmp.Compare(a.Members[0].Standing, b.Members[0].Standing), cmp.Compare(b.Lost, a.Lost), cmp.Compare(b.End, a.End))
	})
	return r, nil
}

// judge divides the notes of the span into routine and departures, and finds the unusual runs.
func (s *Search) judge(periods []*Period) *finder {
	f := &finder{
		Search: s, norm: newNorm(s, periods), notes: map[pg.LSN]*Transaction{}, routine: map[pg.LSN]bool{},
		damaged: map[string]bool{}, departed: map[pg.LSN]*departure{}, rewriting: map[Run]bool{}, records: map[string]bool{},
	}
	for _, t := range periods[0].Notes {
		if s.Span.includes(t) && (t.Standing == Undo || !isSmall(t)) {
			f.judgeCounted(t)
		}
	}
	for _, t := range s.OfTable {
		for _, e := range t.Effects {
			f.damaged[e.Family] = true
		}
		if !isSmall(t) || (t.rows() >= requestRows && f.knows(t.database(), t.Time)) {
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

func (f *finder) judgeCounted(t *Transaction) {
	f.notes[t.End] = t
	if f.departs(t) {
		f.depart(t)
	} else {
		f.routine[t.End] = true
	}
}

// addRefills makes departures of the mass inserts that soon follow an episode into the tables that it truncated. After
// that they may be a test load or a repair, even if such inserts are routine.
func (f *finder) addRefills(episodes []*Episode) {
	for _, e := range episodes {
		for a := range e.Counts {
			if a.Verb != Truncate || !e.InEffect() {
				continue
			}
			for _, t := range f.counted[a.with(Insert)] {
				if t.End > e.Start && t.size >= MassRows && t.onlyInserts() && e.Distance(t.bucket()) <= Nearby {
					routine := f.routine[t.End]
					d := f.depart(t.Transaction)
					d.notable = true
					d.likeApplication = d.likeApplication || routine
				}
			}
		}
	}
}

// unexplained reports whether the span has a departure or a run that is worth reading more history for.
func (f *finder) unexplained() bool {
	return slices.ContainsFunc(f.inOrder(), func(d *departure) bool { return d.Standing == InEffect }) ||
		slices.ContainsFunc(f.runs, func(r Run) bool { return r.Count >= minListedRun || f.damaged[r.Family] })
}

// findBeginnings dates long transactions by the first commit after their first write, so that a slow step of a migration
// does not pass for a pause.
func (f *finder) findBeginnings(ctx context.Context) error {
	const long = 1 << 20 // bytes of WAL; less is written too quickly to be worth a request
	departed := f.inOrder()
	for i := 1; i < len(departed); i++ {
		d := departed[i]
		// First is the LSN of the transaction's first write, and Start that of its commit record.
		if d.First < departed[i-1].End || d.Start-d.First < long || d.Time.Sub(departed[i-1].Time) <= programPause {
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

// reportOtherRuns handles the runs of which the episodes lack most. Such a run is listed in the result if it is large
// enough. In a known database, it also goes into the doubts of the episodes that it accompanies.
func (f *finder) reportOtherRuns(result *Result) {
	for _, r := range f.runs {
		var taken int64
		for _, e := range result.Episodes {
			if e.Distance(r.Bucket) == 0 {
				taken += e.Counts[r.Activity]
			}
		}
		if taken >= f.excess(r)-taken {
			continue
		}
		if f.isLong(r) {
			result.Runs = append(result.Runs, f.asListed(r))
		}
		for _, e := range result.Episodes {
			if e.Known && !f.isRecord(r.Family) && e.Database == r.Database && r.accompanies(e) {
				e.doubts = append(e.doubts, r)
			}
		}
	}
	slices.SortStableFunc(result.Runs, func(a, b Run) int { return cmp.Compare(b.harmful(), a.harmful()) })
}

// harmful returns the number of a run's transactions that updated or deleted.
func (r Run) harmful() int64 {
	if r.Verb.harms() {
		return r.Count
	}
	return 0
}

// accompanies reports whether a run began with an episode, or does harm nearby in the same way. That it merely goes on at
// the time says nothing.
func (r Run) accompanies(e *Episode) bool {
	if r.Verb.harms() && e.Counts[r.Activity] > 0 {
		return e.Distance(r.Bucket) <= Nearby
	}
	return e.Distance(Bucket{First: r.First, Last: r.First}) <= stall
}

// asListed returns a run with all the span's intervals of its activity between its ends. In a short history, the level
// may be a slower part of the same job, so there the run has the whole span.
func (f *finder) asListed(r Run) Run {
	listed := Run{Activity: r.Activity}
	for _, b := range f.small[r.Activity] {
		if b.End > f.Span.Start && (b.overlaps(r.Bucket) || f.length() < ShortHistory) {
			listed.add(b)
		}
	}
	return listed
}

// excess estimates the transactions of a run that are not steady traffic.
func (f *finder) excess(r Run) int64 {
	return max(1, r.Count-int64(f.levels[r.Activity]*r.duration().Seconds()/f.width.Seconds()))
}

// isRecord caches Search.IsRecord, which is needed for each transaction of a job.
func (f *finder) isRecord(family string) bool {
	is, cached := f.records[family]
	if !cached {
		is = f.IsRecord != nil && f.IsRecord(family)
		f.records[family] = is
	}
	return is
}

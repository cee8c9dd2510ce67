package episode

import (
	"cmp"
	"maps"
	"math"
	"slices"
)

// This file turns the steps that group.go has chosen into an Episode, and weighs it. The weight expresses every kind of
// loss as a number of rows, so that a dropped table can be ranked against a mass update.

// Episode is transactions that depart from routine together, and may be an accident.
type Episode struct {
	Bucket
	Database string
	Members  []*Transaction     // in commit order
	Counts   map[Activity]int64 // how many effects of the members have each activity
	Worst    Verb               // the most harmful thing that it did to an object that it had not created
	Weight   float64            // of what it destroyed, in rows
	Modified int64              // rows that it updated or deleted, at least
	Load     bool               // it created and filled tables, as a dump does
	Run      *Run               // its largest run of small transactions, if it is a job

	// These tell how far the members may differ from the accident.
	Known     bool       // the database's routine is known
	Job       bool       // it has many transactions alike
	Cut       bool       // the job may have begun before the span
	Loose     bool       // its steps are too far apart to show that one program ran them
	Estimated bool       // routine transactions of the same shape surround it
	Normal    float64    // the estimated number of routine transactions among the members
	LeftOut   []Activity // of nearby transactions that may belong to it

	inserted int64 // rows that large transactions added to old tables
}

// What losses weigh, in rows.
const (
	minorWeight      = 1    // a dropped index or constraint
	loadWeight       = 50   // a loaded dump
	definitionWeight = 100  // a replaced definition, or a changed column type
	tableWeight      = 1000 // the minimum for a truncation, or a dropped table or column
	databaseWeight   = 1e12 // a dropped database, which outranks everything else
)

// compareEpisodes puts episodes that are in effect before undone ones, then orders them by the power of ten of their
// weights, descending, and then puts later ones first. The factor 1.0001 keeps rounding from demoting an exact power of
// ten.
func compareEpisodes(a, b *Episode) int {
	magnitude := func(e *Episode) float64 { return math.Floor(math.Log10(e.Weight * 1.0001)) }
	return cmp.Or(cmp.Compare(a.Members[0].Standing, b.Members[0].Standing), cmp.Compare(magnitude(b), magnitude(a)), cmp.Compare(b.End, a.End))
}

// Doubtful reports whether only the catalogs can tell if the episode destroyed anything.
func (e *Episode) Doubtful() bool {
	return (e.Worst == DropMinor || e.Worst == Redefine) && e.Modified < MassRows && !e.Load
}

func (e *Episode) addMember(t *Transaction) {
	e.Members = append(e.Members, t)
	e.add(t.bucket())
	for _, effect := range t.Effects {
		e.Counts[effect.Activity]++
	}
}

// newEpisode describes some steps of a chain. Its weight is 0 if they are no accident.
func (f *finder) newEpisode(c *chain, steps []departure) *Episode {
	e := &Episode{Database: c.steps[0].database(), Counts: map[Activity]int64{}, Known: c.known}
	s := scale{finder: f, Episode: e, dropped: map[string]bool{}, filled: map[string]int64{}}
	for i, d := range steps {
		s.stepwise = s.stepwise || !d.has(func(v Verb) bool { return v != Insert })
		// A pause is expected within a job. Between other steps, it suggests that they may be unrelated.
		if i > 0 && !(d.job && steps[i-1].job) && d.began.Sub(steps[i-1].Time) > shortPause {
			e.Loose = true
		}
		e.addMember(d.Transaction)
		e.Job = e.Job || d.job
		e.Cut = e.Cut || d.cut
		for _, effect := range d.Effects {
			s.weigh(effect)
		}
		if d.run == nil {
			continue
		}
		// normal is the share of routine commits in the step's run, and edges says that they blur its ends. A run with
		// a loop is no burst by itself, and only accompanies a job.
		e.Normal += d.run.normal
		e.Estimated = e.Estimated || d.run.edges
		if d.job && d.run.loop == nil && (e.Run == nil || d.run.Count > e.Run.Count) {
			e.Run = &d.run.Run
		}
	}
	// A few modified rows count as a loss only in the table that the user named.
	if e.Modified >= MassRows || (c.known && s.inDamaged) {
		e.Weight += s.rows
	}
	e.Load = s.isLoad()
	if e.Load {
		e.Weight = max(e.Weight, loadWeight)
	}
	if e.Job && f.fills(e.Bucket, len(steps)) { // only the shortness of the history keeps it from being routine
		e.Weight = min(e.Weight, minorWeight)
	}
	return e
}

// scale weighs the effects of an episode, in order.
type scale struct {
	*finder
	*Episode
	dropped   map[string]bool  // the objects that the episode has dropped or truncated
	filled    map[string]int64 // the rows inserted into each object that the episode has created
	rows      float64          // the weight of the modified rows
	inDamaged bool             // it modified the table that the user named
	stepwise  bool             // a step only inserted
	migration bool             // a migration tool recorded it
}

// weigh adds an effect to the episode. Nothing is lost in an object that the episode itself created, so for such an
// object it only tracks the inserted rows, which isLoad needs.
func (s *scale) weigh(e Effect) {
	if _, own := s.filled[e.Object]; own {
		switch e.Verb {
		case Insert:
			s.filled[e.Object] += e.Rows
		case Drop:
			s.filled[e.Object] = 0
		}
		return
	}
	if e.Verb.harms() {
		s.Worst = max(s.Worst, e.Verb)
	}
	s.migration = s.migration || (!e.Verb.isDDL() && s.isRecord(e.Family))
	switch e.Verb {
	case Create:
		s.filled[e.Object] = 0
	case Insert:
		if e.Rows >= MassRows {
			s.inserted += e.Rows
		}
	case Update, Delete:
		s.weighRows(e)
	case DropMinor:
		s.Weight = max(s.Weight, minorWeight)
	case Redefine, Retype:
		s.Weight = max(s.Weight, definitionWeight)
	case Truncate, Drop:
		s.dropped[e.Object] = true
		s.Weight += float64(max(e.Rows, tableWeight))
	case DropDatabase:
		s.Weight = databaseWeight
	}
}

// weighRows adds an update or a delete. newEpisode decides whether the sum counts toward the weight.
func (s *scale) weighRows(e Effect) {
	s.Modified += e.Rows
	s.inDamaged = s.inDamaged || s.damaged[e.Family]
	if e.Verb == Delete && s.levels[e.Activity] > 0 && e.Rows >= MassRows {
		s.rows += float64(e.Rows) / 20 // the application deletes such rows all the time
	} else {
		s.rows += float64(e.Rows)
	}
}

// isLoad reports whether the episode looks like the load of a dump. It must have put at least MassRows rows into tables
// that it created, and must not be a recorded migration. Then there are two cases:
//
//   - It replaced something: it dropped a database, or filled a table of a name that it had dropped.
//   - In a known database, and without losing a table or a column's values, it filled more than three tables, or at
//     least two if a step did nothing but insert. A few tables that were created with their rows are copies or reports.
func (s *scale) isLoad() bool {
	var tables, rows int64
	replaces := s.Worst == DropDatabase
	for object, n := range s.filled {
		if n > 0 {
			tables++
			rows += n
			replaces = replaces || s.dropped[object]
		}
	}
	return rows >= MassRows && !s.migration && (replaces || (s.Known && (tables > 3 || (tables > 1 && s.stepwise)) && s.Worst < Retype))
}

// noteHiddenBatches completes e.LeftOut with the activities of which the episode may lack some batches. It examines
// those that occur at least three times among the members. A batch may be missing in two cases:
//
//   - A counted transaction with the activity committed during the episode, but was judged routine.
//   - The members with the activity are as many as the counted ones, yet small transactions have it at about that time.
func (f *finder) noteHiddenBatches(e *Episode) {
	for _, a := range slices.SortedFunc(maps.Keys(e.Counts), compareActivities) {
		if a.Verb.isDDL() || e.Counts[a] < 3 {
			continue
		}
		var large int64
		hidden := false
		for _, t := range f.counted[a] {
			if e.includes(t.Transaction) {
				large++
				hidden = hidden || f.routine[t.End]
			}
		}
		if hidden || (large == e.Counts[a] && f.small[a].near(e.Bucket, longPause).Count > 0) {
			e.LeftOut = append(e.LeftOut, a)
		}
	}
	slices.SortFunc(e.LeftOut, compareActivities)
	e.LeftOut = slices.Compact(e.LeftOut)
}

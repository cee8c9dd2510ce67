package episode

import (
	"cmp"
	"maps"
	"math"
	"slices"
)

// Episode is transactions that depart from routine together, and may be an accident.
type Episode struct {
	Bucket
	Database string
	Members  []*Transaction     // in commit order
	Counts   map[Activity]int64 // of the members' effects
	Worst    Verb               // of what it did to objects that existed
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
	minorWeight      = 1
	loadWeight       = 50
	definitionWeight = 100
	tableWeight      = 1000 // at least
	databaseWeight   = 1e12
)

// compareEpisodes orders by the magnitude of the loss, and then puts later episodes first.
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
		e.Normal += d.run.normal
		e.Estimated = e.Estimated || d.run.edges
		if d.job && d.run.loop == nil && (e.Run == nil || d.run.Count > e.Run.Count) {
			e.Run = &d.run.Run
		}
	}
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
	dropped   map[string]bool
	filled    map[string]int64 // the rows inserted into each object that the episode has created
	rows      float64          // the weight of the modified rows
	inDamaged bool             // it modified the table that the user named
	stepwise  bool             // a step only inserted
	migration bool             // a migration tool recorded it
}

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

func (s *scale) weighRows(e Effect) {
	s.Modified += e.Rows
	s.inDamaged = s.inDamaged || s.damaged[e.Family]
	if e.Verb == Delete && s.levels[e.Activity] > 0 && e.Rows >= MassRows {
		s.rows += float64(e.Rows) / 20 // the application deletes such rows all the time
	} else {
		s.rows += float64(e.Rows)
	}
}

// isLoad is false for a few tables that were created with their rows, which are copies or reports,
// and for the tables that a migration fills.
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

// noteHiddenBatches reports where routine has the activity of a job's large transactions during the job.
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

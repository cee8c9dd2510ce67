package episode

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file finds the small transactions of episodes, such as those of a script that deletes one row at a time. The
// norm has only their rates, so single commits must be read. finder.addSmall chooses the runs that are worth reading,
// reads the commits in and around them, and makes departures of those that separate.go tells from routine.

const (
	minListedRun = 30              // transactions; one request or one person's clicks make fewer
	minSample    = 10              // fewer transactions have no rate to speak of
	readMargin   = 2 * time.Minute // so much is read around a run, to see the usual traffic
	maxSuspects  = 64              // runs; bounds the commits that one search reads
)

// purpose is the reason for reading a run.
type purpose int

const (
	suspect  purpose = iota // it may be an accident by itself
	ofJob                   // it may be the small batches of a job, or another table of its loop
	ofScript                // it may be steps of a migration or a load
	refill                  // it filled an emptied table, but may be the application's work
)

// runPart is a run whose commits are read.
type runPart struct {
	Run
	purpose purpose
	job     *Episode       // for ofJob
	window  Bucket         // the run with its neighboring intervals
	commits []*Transaction // those of the window with the activity

	routineShare float64 // the estimated share of routine transactions among those that were taken
	blurred      bool    // other traffic has the same shape, so the ends are estimates
}

// isLong reports whether a run has enough transactions to be worth a mention. In an unknown database that takes more,
// except for deletes that came and went.
func (f *finder) isLong(r Run) bool {
	if r.Count < minListedRun {
		return false
	}
	passingDeletes := r.Verb == Delete && !f.isSteady(r.Activity) && f.hasEnded(r)
	return r.Count >= MassRows || passingDeletes || f.knows(r.Database, r.First)
}

// isSuspect reports whether a run may be an accident by itself. New updates that go on are a workload that has started.
// In an unknown database, so are those that came first, or that wrote several tables.
func (f *finder) isSuspect(r Run) bool {
	known := f.knows(r.Database, r.First)
	switch {
	case r.Verb == Insert:
		return false
	case f.rewriting[r], known && f.damaged[r.Family]:
		return true
	case !f.isLong(r):
		return false
	case r.Verb == Delete:
		return true
	case known:
		return f.hasEnded(r) || f.isSteady(r.Activity)
	}
	severalTables := slices.ContainsFunc(f.runs, func(o Run) bool {
		return o != r && o.Database == r.Database && o.Verb == Update && o.overlaps(r.Bucket) && o.Count*inStepFactor >= r.Count
	})
	return !severalTables && f.hasEnded(r) && r.First.Sub(f.traffic[r.Database][0].First) > programPause
}

// hasEnded reports whether the database's traffic went on after a run for far longer than the run's average gap.
func (f *finder) hasEnded(r Run) bool {
	return f.traffic[r.Database].total().Last.Sub(r.Last) > max(programPause, outlierFactor*r.duration()/time.Duration(r.Count))
}

// addSmall adds the transactions of runs to the departures: first those of the suspect runs, and then those that
// complete an episode.
func (f *finder) addSmall(ctx context.Context) error {
	var suspects, rest []*runPart
	for _, r := range f.runs {
		if len(suspects) < maxSuspects && f.isSuspect(r) {
			suspects = append(suspects, &runPart{Run: r, purpose: suspect})
		}
	}
	if err := f.addRuns(ctx, suspects); err != nil {
		return err
	}
	episodes := f.episodes()
	f.addRefills(episodes)
	activities := slices.SortedFunc(maps.Keys(f.small), compareActivities)
	for _, e := range episodes {
		if e.Job {
			rest = append(rest, f.partsOfJob(e, activities)...)
		}
		if e.Worst.isDDL() || e.Load {
			rest = append(rest, f.partsOfScript(e, activities)...)
		}
	}
	rest = slices.DeleteFunc(rest, func(p *runPart) bool {
		return slices.ContainsFunc(suspects, func(s *runPart) bool { return s.Activity == p.Activity && s.overlaps(p.Bucket) })
	})
	return f.addRuns(ctx, rest)
}

// partsOfJob returns where more of a job may be: in its small batches, in the other tables of a loop of deletes, and in
// the runs beside it. In an unknown database every shape is unusual, so there only the runs of such a loop count.
func (f *finder) partsOfJob(e *Episode, activities []Activity) (parts []*runPart) {
	for _, a := range activities {
		if a.Database != e.Database {
			continue
		}
		b := f.small[a].near(e.Bucket, e.slack())
		usual := f.levels[a] * e.duration().Seconds() / f.width.Seconds()
		complete := b.Count <= e.Counts[a]-int64(len(f.countedDuring(e, a)))
		if complete || float64(b.Count) <= outlierFactor*usual { // reading the commits would add nothing
			continue
		}
		batches := a.Verb.harms() && e.Counts[a] >= minRepeats
		loop := a.Verb == Delete && e.Worst == Delete
		unusual := e.Counts[a] == 0 && slices.ContainsFunc(f.runs, func(r Run) bool { return r.Activity == a && r.overlaps(e.Bucket) })
		if (e.Known && (batches || loop || unusual)) || (loop && !f.isSteady(a)) {
			parts = append(parts, &runPart{Run: Run{a, b}, purpose: ofJob, job: e})
		}
	}
	return parts
}

// partsOfScript returns where more of a script may be:
//
//   - In the table of a migration tool. Django deletes a record after each migration that it reverses. Without those
//     records, it would try to create the restored tables again.
//   - In the runs of inserts that begin soon after it has emptied their tables. They are its own only if the
//     application is known not to insert there, and if they do not go on.
func (f *finder) partsOfScript(e *Episode, activities []Activity) (parts []*runPart) {
	for _, a := range activities {
		if a.Database != e.Database || !f.isRecord(a.Family) {
			continue
		}
		reverses := a.Verb == Delete || (e.Known && a.Verb == Update)
		refutesLoad := e.Known && e.Load
		if b := f.small[a].near(e.Bucket, programPause); b.Count > 0 && (reverses || refutesLoad) {
			parts = append(parts, &runPart{Run: Run{a, b}, purpose: ofScript})
		}
	}
	for _, r := range f.runs {
		truncated := e.Counts[r.with(Truncate)] > 0
		if r.Verb != Insert || r.End < e.Start || e.Distance(r.Bucket) > Nearby || (!truncated && e.Counts[r.with(Create)] == 0) {
			continue
		}
		follows := r.Start > e.Start && e.Distance(r.Bucket) <= programPause
		if follows && e.Known && !f.isSteady(r.Activity) && (r.duration() <= programPause || f.hasEnded(r)) {
			parts = append(parts, &runPart{Run: r, purpose: ofScript})
		} else if truncated && e.InEffect() && f.isLong(r) && (e.Known || r.Start > e.Start) {
			parts = append(parts, &runPart{Run: r, purpose: refill})
		}
	}
	return parts
}

// addRuns reads runs, and makes departures of their members. One transaction can be in the runs of several activities,
// and belongs to the first: deletes come first, then updates. A few commits that remain of a later run are other work.
func (f *finder) addRuns(ctx context.Context, parts []*runPart) error {
	if err := f.read(ctx, parts); err != nil {
		return err
	}
	slices.SortStableFunc(parts, func(a, b *runPart) int { return cmp.Compare(b.Verb, a.Verb) })
	for _, p := range parts {
		members := f.separate(p)
		if f.isSideEffect(p, members) {
			continue
		}
		rest := slices.DeleteFunc(members, func(t *Transaction) bool { return f.departed[t.End] != nil && f.departed[t.End].run != nil })
		if explained := len(members) - len(rest); explained > len(rest) && len(rest) < minSample {
			continue
		}
		for _, t := range rest {
			d := f.depart(t)
			d.run = p
			if p.purpose == refill && isSmall(t) {
				d.likeApplication = true
			}
		}
	}
	return nil
}

// isSideEffect reports whether most members of a run belong to runs of a more harmful kind of write. The run is then the
// work of their triggers, and its other commits are not theirs, however many they are.
func (f *finder) isSideEffect(p *runPart, members []*Transaction) bool {
	caused := 0
	for _, t := range members {
		if d := f.departed[t.End]; d != nil && d.run != nil && d.run.Verb > p.Verb {
			caused++
		}
	}
	return caused > len(members)-caused
}

// read collects the commits of runs. It reads overlapping windows once.
func (f *finder) read(ctx context.Context, parts []*runPart) error {
	var windows series
	byActivity := map[Activity][]*runPart{}
	for _, p := range parts {
		p.window = f.small[p.Activity].near(p.Bucket, max(f.width/2, readMargin))
		p.window.add(p.Bucket)
		for _, t := range f.counted[p.Activity] {
			if p.Distance(t.bucket()) <= programPause {
				p.window.add(t.bucket())
			}
		}
		windows = append(windows, p.window)
		byActivity[p.Activity] = append(byActivity[p.Activity], p)
	}
	collect := func(commit Transaction) bool {
		t := f.notes[commit.End]
		for _, e := range commit.Effects {
			for _, p := range byActivity[e.Activity] {
				if t == nil {
					t = new(commit)
				}
				repeated := len(p.commits) > 0 && p.commits[len(p.commits)-1] == t // it wrote several partitions
				if p.window.includes(t) && !repeated && f.mayBelong(t, p.Activity) {
					p.commits = append(p.commits, t)
				}
			}
		}
		return true
	}
	slices.SortFunc(windows, func(a, b Bucket) int { return cmp.Compare(a.Start, b.Start) })
	done := f.Span.Start
	for _, w := range windows {
		if w.End <= done {
			continue
		}
		if err := f.History.Commits(ctx, max(done, w.Start), w.End, collect); err != nil {
			return err
		}
		done = w.End
	}
	return nil
}

// mayBelong is false for undos, and for routine that merely coincides with a run, such as a purge of the same table.
func (f *finder) mayBelong(t *Transaction, a Activity) bool {
	purges := slices.ContainsFunc(t.Effects, func(e Effect) bool { return e.Verb.isDDL() || (e.Activity == a && e.Rows >= MassRows) })
	return t.Standing != Undo && !(f.routine[t.End] && purges)
}

// addSmallLoads completes a loaded dump with its small tables, which the application may write routinely. A dump fills each
// table that it has created in one transaction that writes nothing else, before it adds the keys.
//
// So for each table that the members created and left empty, it looks for such a transaction during the episode. A
// single one becomes a member. Among several, the dump's cannot be identified, and they go into its doubts.
func (f *finder) addSmallLoads(ctx context.Context, e *Episode) error {
	if !e.Load {
		return nil
	}
	empty := map[string]pg.LSN{} // by the commit that created it
	for _, t := range e.Members {
		for _, effect := range t.Effects {
			switch effect.Verb {
			case Create:
				empty[effect.Object] = t.End
			case Insert:
				delete(empty, effect.Object)
			}
		}
	}
	candidates := map[string][]*Transaction{}
	err := f.History.Commits(ctx, e.Start, e.End, func(t Transaction) bool {
		if len(t.Effects) != 1 || t.Effects[0].Verb != Insert {
			return true
		}
		table := t.Effects[0].Object
		if created, ok := empty[table]; ok && f.departed[t.End] == nil && created < t.End && len(candidates[table]) <= 1 {
			candidates[table] = append(candidates[table], cmp.Or(f.notes[t.End], new(t)))
		}
		return true
	})
	for _, list := range candidates {
		activity := list[0].Effects[0].Activity
		if len(list) > 1 {
			e.doubts = append(e.doubts, Run{activity, extentOf(list)})
			continue
		}
		e.addMember(list[0])
		delete(f.routine, list[0].End)
		e.Normal += min(1, f.levels[activity]*e.duration().Seconds()/f.width.Seconds())
	}
	slices.SortFunc(e.Members, compareCommits)
	return err
}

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
// norm has only their rates, so single commits must be read. finder.addSmall does that in three steps:
//
//  1. partsToRead chooses the runs that are worth reading. A core is what stands out by itself: a suspect run, or an
//     episode of counted transactions. Other runs are read only if they may belong to a core.
//  2. read fetches the commits in and around those runs.
//  3. separate (separate.go) removes the routine ones, and the rest become departures.
//
// A loop is a job that writes several tables in turn, such as one that deletes an order's items and then the order.

const (
	minListedRun = 30              // the number of transactions from which a run is notable by itself
	readMargin   = 2 * time.Minute // the least distance up to which the intervals around a run are read too
	maxSuspects  = 32              // the most runs that become cores
)

// runPart is a run whose commits are read.
type runPart struct {
	Run
	window  Bucket         // the run with its neighboring intervals
	commits []*Transaction // those of the window with the activity
	loop    *core          // if the run is no burst by itself: the job with which it may alternate
	normal  float64        // the estimated share of routine transactions among those that were taken
	edges   bool           // steady traffic has the same activity, so the ends are estimates
}

// isSuspect reports whether a run may be an accident by itself. Updates that set in look like a workload that starts. They
// are suspect only if they came and went amid other traffic, in few tables.
func (f *finder) isSuspect(r Run) bool {
	known := f.knows(r.Database, r.First)
	switch {
	case r.Verb == Insert:
		return false
	case known && f.damaged[r.Family]:
		return true
	case r.Count < minListedRun, r.Count < MassRows && !known:
		return false
	case r.Verb == Delete:
		return true
	}
	// Count the families, including r's, that had a run of updates of at least half its size at the same time.
	updated := 0
	for _, o := range f.runs {
		if o.Database == r.Database && o.Verb == Update && o.Distance(r.Bucket) == 0 && 2*o.Count >= r.Count {
			updated++
		}
	}
	if known {
		return updated <= 2 && (f.hasEnded(r) || f.levels[r.Activity] > 0)
	}
	return updated == 1 && f.hasEnded(r) && r.First.Sub(f.traffic[r.Database][0].First) > shortPause
}

// hasEnded reports whether the database's traffic went on after a run for longer than ten of the run's average gaps.
func (f *finder) hasEnded(r Run) bool {
	return f.traffic[r.Database].total().Last.Sub(r.Last) > max(shortPause, 10*r.duration()/time.Duration(r.Count))
}

// core is the part of a possible accident that stands out by itself.
type core struct {
	Bucket
	database string
	deletes  int64              // the most transactions that deleted from one family
	counts   map[Activity]int64 // Episode.Counts; nil if the core is a run
}

// accompanies reports whether a run may be another part of the same accident. In an unknown database every shape is
// unusual, so there that holds only for the other tables of a loop of deletes.
func (f *finder) accompanies(r Run, c core) bool {
	if r.Database != c.database || r.Distance(c.Bucket) > longPause {
		return false
	}
	// Amid steady traffic, the ends of a run are known only to within an interval.
	margin := longPause
	if f.levels[r.Activity] > 0 {
		margin += f.width
	}
	within := c.First.Sub(r.First) <= margin && r.Last.Sub(c.Last) <= margin
	if f.knows(c.database, c.First) {
		return within || r.Verb == Delete || (c.counts[r.Activity] > 0 && f.hasEnded(r))
	}
	return within && r.Verb == Delete && r.Count >= minJob && c.deletes >= 3
}

// partsToRead returns the suspect runs, and the runs that accompany those or the episodes of counted transactions.
func (f *finder) partsToRead(episodes []*Episode) (parts []*runPart) {
	var cores []core
	var others []Run
	for _, r := range f.runs {
		if len(parts) == maxSuspects || !f.isSuspect(r) {
			others = append(others, r)
			continue
		}
		parts = append(parts, &runPart{Run: r})
		cores = append(cores, core{Bucket: r.Bucket, database: r.Database})
		if r.Verb == Delete {
			cores[len(cores)-1].deletes = r.Count
		}
	}
	for _, e := range episodes {
		c := core{Bucket: e.Bucket, database: e.Database, counts: e.Counts}
		for a, n := range e.Counts {
			if a.Verb == Delete {
				c.deletes = max(c.deletes, n)
			}
		}
		cores = append(cores, c)
		parts = append(parts, f.deletedRecords(e)...)
	}
	for _, r := range others {
		if slices.ContainsFunc(cores, func(c core) bool { return f.accompanies(r, c) }) {
			parts = append(parts, &runPart{Run: r})
		}
	}
	for i := range cores {
		parts = append(parts, f.hiddenParts(&cores[i], parts)...)
	}
	return parts
}

// hiddenParts returns the activities in which routine may hide a part of a job: its small batches, and the other tables
// of a loop of deletes. They are too few to stand out in an interval, but may do so during the job.
func (f *finder) hiddenParts(c *core, known []*runPart) (parts []*runPart) {
	if !f.knows(c.database, c.First) {
		return nil
	}
	for _, a := range slices.SortedFunc(maps.Keys(f.small), compareActivities) {
		batched := c.counts[a] >= 3 && a.Verb != Insert
		looped := c.deletes >= 3 && a.Verb == Delete && a.Database == c.database
		if (!batched && !looped) || slices.ContainsFunc(known, func(p *runPart) bool { return p.Activity == a && p.Distance(c.Bucket) == 0 }) {
			continue
		}
		if b := f.small[a].near(c.Bucket, c.pace()); b.Count > 0 {
			parts = append(parts, &runPart{Run: Run{a, b}, loop: c})
		}
	}
	return parts
}

// pace is the time before and after a core in which more transactions of the same job are to be expected.
func (c *core) pace() time.Duration { return max(time.Second, 3*c.duration()/time.Duration(c.Count)) }

// deletedRecords returns the deletions from tables of migration tools around an episode's DDL. Django deletes a record
// after each migration that it reverses. Without those, it would try to create the restored tables again.
func (f *finder) deletedRecords(e *Episode) (parts []*runPart) {
	for a, s := range f.small {
		if !e.Worst.isDDL() || a.Database != e.Database || a.Verb != Delete || !f.isRecord(a.Family) {
			continue
		}
		if b := s.near(e.Bucket, shortPause); b.Count > 0 {
			parts = append(parts, &runPart{Run: Run{a, b}})
		}
	}
	return parts
}

// addSmall adds the transactions of runs to the departures.
func (f *finder) addSmall(ctx context.Context, episodes []*Episode) error {
	parts := f.partsToRead(episodes)
	if err := f.read(ctx, parts); err != nil {
		return err
	}
	// index finds a commit in f.departed, since one transaction can be in the runs of several activities.
	index := map[pg.LSN]int{}
	for i, d := range f.departed {
		index[d.End] = i
	}
	// Deletes come first, then updates. A run that those mostly explain is the work of their triggers, and its rest is not.
	slices.SortStableFunc(parts, func(a, b *runPart) int { return cmp.Compare(b.Verb, a.Verb) })
	for _, p := range parts {
		members := f.separate(p)
		explained := 0
		for _, t := range members {
			if i, ok := index[t.End]; ok && f.departed[i].run != nil && f.departed[i].run.Verb > p.Verb {
				explained++
			}
		}
		if 3*explained > 2*len(members) {
			continue
		}
		job := p.loop != nil || (p.Count >= minJob && !f.isRecord(p.Family))
		for _, t := range members {
			if i, ok := index[t.End]; ok {
				f.departed[i].job = f.departed[i].job || job
				continue
			}
			index[t.End] = len(f.departed)
			delete(f.routine, t.End) // one of the job's cascades had a usual size
			f.departed = append(f.departed, departure{Transaction: t, began: t.Time, job: job, cut: job && p.loop == nil && p.Start < f.Span.Start, run: p})
		}
	}
	return nil
}

// read collects the commits of runs. It reads overlapping windows once.
func (f *finder) read(ctx context.Context, parts []*runPart) error {
	var windows series
	byActivity := map[Activity][]*runPart{}
	for _, p := range parts {
		p.window = f.small[p.Activity].near(p.Bucket, max(f.width/2, readMargin))
		p.window.add(p.Bucket)
		for _, t := range f.counted[p.Activity] {
			if p.Distance(t.bucket()) <= shortPause {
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
// single one becomes a member. Among several, the dump's cannot be identified, and the activity goes into LeftOut.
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
		if created, ok := empty[table]; ok && created < t.End && len(candidates[table]) < 2 {
			candidates[table] = append(candidates[table], cmp.Or(f.notes[t.End], new(t)))
		}
		return true
	})
	for _, list := range candidates {
		activity := list[0].Effects[0].Activity
		if len(list) > 1 {
			e.LeftOut = append(e.LeftOut, activity)
			continue
		}
		e.addMember(list[0])
		delete(f.routine, list[0].End)
		e.Normal += min(1, f.levels[activity]*e.duration().Seconds()/f.width.Seconds())
	}
	slices.SortFunc(e.Members, compareCommits)
	return err
}

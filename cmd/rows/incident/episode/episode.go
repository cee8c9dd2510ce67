package episode

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"everpage/wal/pg"
)

// This file turns groups of departures into episodes, counts what they lost, and names the work around them.

// Episode is transactions that depart from routine together, and may be an accident.
type Episode struct {
	Bucket
	Database string
	Members  []*Transaction     // in commit order
	Counts   map[Activity]int64 // how many effects of the members have each activity
	Load     bool               // it created and filled tables, as a dump does
	Job      bool               // it is or includes a job
	Run      *Run               // its largest run of small transactions, if it is a job

	// These leave out the objects that it created itself.
	Worst    Verb  // the most harmful thing that it did
	Modified int64 // the rows that it updated or deleted, at least
	Lost     int64 // Modified, and the rows of the tables that it dropped or truncated, or whose columns it dropped or retyped

	// These tell how far the members may differ from the accident.
	Known     bool    // the database's routine is known
	Cut       bool    // the job may have begun before the span
	Estimated bool    // routine transactions of the same shape surround it
	Normal    float64 // the estimated number of routine transactions among the members
	Adjoining []Group // of a job; see ends.adjoining
	LeftOut   []Group // other nearby transactions that are no members, but may belong to it
	Unwanted  []Group // the members that Search.OnlyWanted has removed

	destroyed map[string]pg.LSN // for each object whose rows count as lost, an LSN at which it still had them
	doubts    []Run             // where the transactions of LeftOut are to be found
	complete  bool              // its last batch has been found
	byRows    bool              // it stands out by the rows that it wrote, whatever its DDL did
}

// InEffect reports whether the episode has not been undone.
func (e *Episode) InEffect() bool { return e.Members[0].Standing == InEffect }

// Doubtful reports whether only the catalogs can tell if the episode destroyed anything.
func (e *Episode) Doubtful() bool {
	return (e.Worst == DropMinor || e.Worst == Redefine) && !e.byRows
}

func (e *Episode) standsOut() bool { return e.byRows || e.Worst.isDDL() }

func (e *Episode) addMember(t *Transaction) {
	e.Members = append(e.Members, t)
	e.add(t.bucket())
	for _, effect := range t.Effects {
		e.Counts[effect.Activity]++
	}
}

// episodes groups the departures, and returns the groups that stand out, in the order of their first commits.
func (f *finder) episodes() (found []*Episode) {
	for _, departures := range f.partition() {
		scripts, others := f.findScripts(findJobs(departures, f.migrates))
		for _, g := range others {
			found = append(found, f.newEpisode(g))
		}
		for _, s := range scripts {
			found = append(found, f.episodesOf(s)...)
		}
	}
	found = slices.DeleteFunc(found, func(e *Episode) bool { return !e.standsOut() })
	slices.SortFunc(found, func(a, b *Episode) int { return cmp.Compare(a.Start, b.Start) })
	return found
}

// partition divides the departures into lists that no episode crosses. Each is in commit order, in one database, and
// either undone or in effect. An undo and the drop of a database begin a new list. Undos themselves are in none.
func (f *finder) partition() [][]*departure {
	type key struct {
		database string
		standing Standing
		breaks   int
	}
	lists := map[key][]*departure{}
	breaks := map[string]int{}
	const anyDatabase = "" // of an undo that wrote nothing
	for _, d := range f.inOrder() {
		database := d.database()
		if d.Standing == Undo || d.has(func(v Verb) bool { return v == DropDatabase }) {
			breaks[database]++
		}
		if d.Standing != Undo {
			k := key{database, d.Standing, breaks[database] + breaks[anyDatabase]}
			lists[k] = append(lists[k], d)
		}
	}
	return slices.Collect(maps.Values(lists))
}

// episodesOf returns the episode of a script's harm, with two exceptions:
//
//   - In an unknown database, the objects that the script created may be the real ones, so their loss is an episode too.
//   - A dump in the wrong database destroys nothing. Its harm is what it adds, so all its steps are the episode.
func (f *finder) episodesOf(s *script) []*Episode {
	harm, scratch := s.parts()
	e := f.newEpisode(harm)
	if !s.known {
		return []*Episode{e, f.newEpisode(scratch)}
	}
	whole := f.newEpisode(&s.group)
	if !e.standsOut() || (whole.Load && e.Worst < Retype && e.Modified < MassRows) {
		return []*Episode{whole}
	}
	return []*Episode{e}
}

// newEpisode describes a group, which may be empty. The episode stands out if it has harmful DDL, a mass change, a
// load, a job from a suspect run, or a notable step. Mass inserts count only in a known database.
func (f *finder) newEpisode(g *group) *Episode {
	if g.Count == 0 {
		return &Episode{}
	}
	slices.SortFunc(g.steps, compareDepartures)
	e := &Episode{Database: g.steps[0].database(), Counts: map[Activity]int64{}, destroyed: map[string]pg.LSN{}}
	e.Known = f.knows(e.Database, g.First)
	created := map[string]bool{}
	for _, d := range g.steps {
		e.addMember(d.Transaction)
		e.byRows = e.byRows || d.notable
		for _, effect := range d.Effects {
			if effect.Verb == Create {
				created[effect.Object] = true
			} else if !created[effect.Object] {
				f.addEffect(e, d.Transaction, effect)
			}
		}
		e.Job = e.Job || d.inJob
		if d.inJob && d.run != nil {
			e.addRunMember(d.run)
		}
	}
	e.Load = len(created) > 0 && f.isLoad(e)
	e.Cut = e.Job && f.beganEarlier(e)
	e.byRows = e.byRows || e.Modified >= MassRows || e.Load || e.Run != nil
	return e
}

// narrow describes an episode anew, by its wanted members. It still stands out.
func (f *finder) narrow(e *Episode) {
	var wanted []*departure
	var unwanted []Group
	for _, t := range e.Members {
		if f.Wanted(t) {
			wanted = append(wanted, f.departed[t.End])
		} else {
			unwanted = addByFirstWrite(unwanted, t)
		}
	}
	if len(unwanted) == 0 {
		return
	}
	byRows := e.byRows
	*e = *f.newEpisode(newGroup(wanted...))
	e.byRows, e.Unwanted = byRows, unwanted
}

func addByFirstWrite(groups []Group, t *Transaction) []Group {
	var shape Shape
	if len(t.Effects) > 0 {
		shape.Writes = []Activity{t.Effects[0].Activity}
	}
	i := slices.IndexFunc(groups, func(g Group) bool { return slices.Equal(g.Shape.Writes, shape.Writes) })
	if i < 0 {
		return append(groups, Group{Shape: shape, Commits: []*Transaction{t}})
	}
	groups[i].Commits = append(groups[i].Commits, t)
	return groups
}

func (f *finder) addEffect(e *Episode, t *Transaction, effect Effect) {
	if effect.Verb.harms() {
		e.Worst = max(e.Worst, effect.Verb)
	}
	switch effect.Verb {
	case Insert:
		e.byRows = e.byRows || (e.Known && effect.Rows >= MassRows)
	case Update, Delete:
		e.Modified += effect.Rows
		e.byRows = e.byRows || (e.Known && f.damaged[effect.Family])
	case Retype, Truncate, Drop:
		e.destroyed[effect.Object] = cmp.Or(e.destroyed[effect.Object], t.Start)
	case DropDatabase: // its files go before the commit
		e.destroyed[effect.Object] = t.First
	}
}

func (e *Episode) addRunMember(p *runPart) {
	e.Normal += p.routineShare
	e.Estimated = e.Estimated || p.blurred
	if (p.purpose == suspect || p.purpose == refill) && (e.Run == nil || p.Count > e.Run.Count) {
		e.Run = &p.Run
	}
}

// beganEarlier reports whether a job seems to continue one from before the span.
func (f *finder) beganEarlier(e *Episode) bool {
	if e.Run != nil {
		return e.Run.Start < f.Span.Start
	}
	precedes := func(t sized) bool { return t.End <= f.Span.Start && e.Distance(t.bucket()) <= maxJobPause }
	return e.Members[0].hasEffect(func(effect Effect) bool { return slices.ContainsFunc(f.counted[effect.Activity], precedes) })
}

func (f *finder) countLoss(ctx context.Context, e *Episode) error {
	e.Lost = e.Modified
	for _, object := range slices.Sorted(maps.Keys(e.destroyed)) {
		rows, err := f.History.TableRows(ctx, object, e.destroyed[object])
		if err != nil {
			return err
		}
		e.Lost += rows
	}
	return nil
}

// joinPairs sets departure.pair in those of the latest pairs that have a last batch. addEnds adds that batch later.
func (f *finder) joinPairs(ctx context.Context) error {
	var pairs []*group
	for _, departures := range f.partition() {
		if departures[0].Standing == InEffect {
			pairs = append(pairs, findPairs(departures, f.migrates)...)
		}
	}
	slices.SortFunc(pairs, func(a, b *group) int { return cmp.Compare(b.End, a.End) })
	for _, pair := range pairs[:min(len(pairs), maxSurveyedJobs)] {
		if pair.steps[1].pair != nil { // it begins a later job
			continue
		}
		isJob, err := hasLastBatch(ctx, f.History, pair)
		if err != nil {
			return err
		}
		if isJob {
			pair.steps[0].pair = pair
			pair.steps[1].pair = pair
		}
	}
	return nil
}

// addEnds completes a job with its last batch, and sets e.Adjoining.
func (f *finder) addEnds(ctx context.Context, e *Episode) error {
	found, err := findEnds(ctx, f.History, e.Members)
	if err != nil {
		return err
	}
	e.Adjoining = found.adjoining
	last := found.lastBatch
	if last == nil || f.departed[last.End] != nil {
		return nil
	}
	e.addMember(last)
	e.complete = true
	for _, effect := range last.Effects {
		f.addEffect(e, last, effect)
	}
	return nil
}

// addDoubts adds the places where routine may hide a part of the episode:
//
//   - It truncated a table, and small transactions inserted into that at about the same time.
//   - It is a job, and a counted transaction with one of its activities committed meanwhile, but was judged routine.
//   - It is a job of counted transactions, and other, small ones have the same activity, as a smaller batch might.
func (f *finder) addDoubts(e *Episode) {
	for a, members := range e.Counts {
		refill := Run{a.with(Insert), f.small[a.with(Insert)].near(e.Bucket, stall)}
		if a.Verb == Truncate && e.Counts[refill.Activity] == 0 && refill.End > e.End {
			refill.Start = e.Start
			e.doubts = append(e.doubts, refill)
		}
		if !e.Job || members < minRepeats {
			continue
		}
		counted := f.countedDuring(e, a)
		if slices.ContainsFunc(counted, func(t sized) bool { return f.routine[t.End] }) {
			e.doubts = append(e.doubts, Run{a, e.Bucket})
		}
		others := f.small[a].near(e.Bucket, stall)
		if others.Count == 0 || int64(len(counted)) < members-1 { // the last batch is not counted
			continue
		}
		others.Start = e.Start
		if e.complete {
			others.End = e.End
		}
		e.doubts = append(e.doubts, Run{a, others})
	}
}

// nameLeftOut sets e.LeftOut to the transactions of its doubts that are named nowhere else. After maxListed commits, it is
// content with those that it has found.
func (f *finder) nameLeftOut(ctx context.Context, e *Episode) error {
	named := map[pg.LSN]bool{}
	for _, t := range slices.Concat(e.Members, CommitsOf(e.Adjoining), CommitsOf(e.Unwanted)) {
		named[t.End] = true
	}
	extents := map[Activity]Bucket{}
	for _, r := range e.doubts {
		extent := extents[r.Activity]
		extent.add(r.Bucket)
		extents[r.Activity] = extent
	}
	for _, a := range slices.SortedFunc(maps.Keys(extents), compareActivities) {
		g := Group{Shape: Shape{Writes: []Activity{a}}}
		listed := 0
		err := f.History.Commits(ctx, max(extents[a].Start, f.Span.Start), extents[a].End, func(t Transaction) bool {
			if t.does(a) && t.Standing != Undo && !named[t.End] {
				named[t.End] = true
				g.Commits = append(g.Commits, new(t))
			}
			listed++
			return listed < maxListed || len(g.Commits) == 0
		})
		if err != nil {
			return err
		}
		if len(g.Commits) > 0 {
			e.LeftOut = append(e.LeftOut, g)
		}
	}
	return nil
}

func (f *finder) countedDuring(e *Episode, a Activity) []sized {
	return slices.DeleteFunc(slices.Clone(f.counted[a]), func(t sized) bool { return !e.includes(t.Transaction) })
}

package episode

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
)

// This file leads from one transaction, the seed, to its job. It needs no norm, so a history of a few minutes suffices: the
// commits that are like the seed are treated as a run, and their own surroundings tell the usual rate. denseSegments and
// findJobs then decide, as they do for a Search.

// Outcome is what JobOf has established.
type Outcome int

// The values of Outcome.
const (
	Alone   Outcome = iota // no job was found
	Found                  // the job has all its members that the history has
	Endless                // alike commits go on as far as the search may read, as the requests of a busy application do
)

// Group is transactions of one shape.
type Group struct {
	Shape   Shape
	Recurs  bool           // it also occurs in the surroundings
	Commits []*Transaction // in commit order
}

// Job is the result of JobOf. Unless the outcome is Found, it has no members.
type Job struct {
	Outcome Outcome
	Shape   Shape
	Members []*Transaction // in commit order, with the seed
	Margin  time.Duration  // see Bucket.margin
	During  Bucket         // extends over all commits in its time, with the margin at each end

	// These say that the history ends within Margin of the first or of the last member.
	OpenStart, OpenEnd bool

	Adjoining []Group // see ends.adjoining

	// The largest group comes first in each list.
	Variants   []Group // the members that have another shape
	Companions []Group
	LeftOut    []Group // others in its time that may belong to it
	Recurs     bool    // its shape or a variant also occurs in the surroundings
	Crowded    bool    // there were too many other commits to find out these
}

// WithCompanions returns the members and the companions in commit order.
func (j *Job) WithCompanions() []*Transaction {
	all := slices.Concat(j.Members, CommitsOf(j.Companions))
	slices.SortFunc(all, compareCommits)
	return all
}

// Covers reports whether the seed's episode adds nothing to this result. A run of small transactions is the job again, but
// with the traffic that changed other columns, unless it goes on beyond the job.
func (j *Job) Covers(e *Episode) bool {
	if e.Run == nil || e.Worst.isDDL() {
		return false
	}
	if j.Outcome == Found {
		return j.During.Start <= e.Start && e.End <= j.During.End
	}
	return j.Outcome == Alone
}

// JobOf returns the job of a seed.
//
// A seed that is alone may still be the odd one of a job, such as its last and smaller batch. So the search is repeated
// from a neighbor that resembles it, and that job counts if it takes the seed in.
func JobOf(ctx context.Context, h Neighborhood, seed *Transaction) (*Job, error) {
	if len(seed.Effects) == 0 || seed.has(Verb.isDDL) {
		return &Job{}, nil
	}
	l := newTimeline(h, shapes{}, seed)
	own, err := l.jobLike(ctx, l.origin)
	if err != nil || own.Outcome != Alone {
		return own, err
	}
	for _, d := range []Direction{Earlier, Later} {
		neighbor, err := l.resembling(ctx, d)
		if err != nil && !errors.Is(err, ErrLimit) {
			return nil, err
		}
		if neighbor == nil {
			continue
		}
		other, err := l.jobLike(ctx, neighbor)
		if err != nil {
			return nil, err
		}
		if _, ok := slices.BinarySearchFunc(other.Members, seed, compareCommits); ok {
			return other, nil
		}
	}
	return own, nil
}

// resembling returns the nearest commit that resembles the seed without being alike or smaller, or nil. It tries one
// batch of those that share a write.
func (l *timeline) resembling(ctx context.Context, d Direction) (found *entry, _ error) {
	seed := l.origin
	tried := 0
	err := l.walk(ctx, seed, d, maxJobPause, nearListed, func(e *entry) (bool, error) {
		if (e.small && !seed.small) || !e.writes.sharesWrite(seed.writes) {
			return true, nil
		}
		if err := l.findShapes(ctx, d, seed, e); err != nil {
			return false, err
		}
		if e.shape.resembles(seed.shape) && (e.shape != seed.shape || e.small != seed.small) {
			found = e
		}
		tried++
		return found == nil && tried < minBatch, nil
	})
	return found, err
}

// tracing is a job that is being searched.
type tracing struct {
	*timeline
	model   *entry
	alike   []*entry             // the commits like the model in the window, in commit order
	edges   map[Direction]*entry // of the window, which is the commits that have been compared with the model
	members []*entry             // the job as far as the window shows it, or only the model
	extent  Bucket               // of the members
}

// jobLike returns the job of the transactions that are like a model.
func (l *timeline) jobLike(ctx context.Context, model *entry) (*Job, error) {
	t := &tracing{timeline: l, model: model, alike: []*entry{model}, edges: map[Direction]*entry{Earlier: model, Later: model}}
	t.setMembers([]*entry{model})
	err := t.grow(ctx)
	if err == nil && len(t.members) == 1 {
		err = t.selectPair(ctx)
	}
	switch {
	case err != nil && !errors.Is(err, ErrLimit):
		return nil, err
	case len(t.members) == 1:
		return &Job{}, nil
	case err != nil:
		return &Job{Outcome: Endless, Shape: *model.shape}, nil
	}
	j := &Job{Outcome: Found, Shape: *model.shape, Members: transactionsOf(t.members), Margin: t.extent.margin(), During: t.extent}
	j.OpenStart = l.endsWithin(t.end(Earlier), Earlier, j.Margin)
	j.OpenEnd = l.endsWithin(t.end(Later), Later, j.Margin)
	err = t.addOthers(ctx, j)
	j.Crowded = errors.Is(err, ErrLimit)
	if err != nil && !j.Crowded {
		return nil, err
	}
	slices.SortFunc(j.Members, compareCommits)
	return j, j.addEnds(ctx, l.history)
}

// addEnds adds the last batch and the adjoining work. What it names is then in no other list.
func (j *Job) addEnds(ctx context.Context, h Neighborhood) error {
	e, err := findEnds(ctx, h, j.Members)
	if err != nil {
		return err
	}
	if e.lastBatch != nil {
		j.Members = append(j.Members, e.lastBatch)
		j.During.add(e.lastBatch.bucket())
		j.Companions = without(j.Companions, j.Members)
	}
	j.Adjoining = without(e.adjoining, CommitsOf(j.Companions))
	j.LeftOut = without(j.LeftOut, slices.Concat(j.Members, CommitsOf(j.Adjoining)))
	return nil
}

func (t *tracing) setMembers(members []*entry) {
	t.members = members
	t.extent = extentOf(transactionsOf(members))
}

// end returns the first or the last member.
func (t *tracing) end(d Direction) *entry {
	if d == Earlier {
		return t.members[0]
	}
	return t.members[len(t.members)-1]
}

// grow widens the window and selects the members in turn, until the window has the surroundings of both ends. Each
// selection improves the usual rate for the next, so one more follows the last widening. Work that lasts as long as steady
// traffic does is no job, and yields ErrLimit.
func (t *tracing) grow(ctx context.Context) error {
	probed := false
	for {
		known := len(t.alike)
		err := t.widenBoth(ctx)
		t.selectMembers()
		switch {
		case err != nil:
			return err
		case t.extent.duration() >= steadyFor:
			return ErrLimit
		case len(t.alike) == known, len(t.members) == 1:
			return nil
		case len(t.members) >= probeAfter && !probed:
			probed = true
			if err := t.probe(ctx); err != nil {
				return err
			}
		}
	}
}

// widenBoth goes on to the later end even if the earlier one is at a limit, since the members decide what that means.
func (t *tracing) widenBoth(ctx context.Context) error {
	earlier := t.widen(ctx, Earlier)
	if earlier != nil && !errors.Is(earlier, ErrLimit) {
		return earlier
	}
	return cmp.Or(t.widen(ctx, Later), earlier)
}

// widen extends the window over the surroundings of one end. Among the commits of a busy application it stops earlier.
func (t *tracing) widen(ctx context.Context, d Direction) error {
	within := max(t.extent.duration(), t.extent.margin(), readMargin)
	budget := nearExamined
	if len(t.members) == 1 { // no pace is known yet, and the ends share one look at the neighbors
		within = maxJobPause
		budget /= 2
	}
	var found []*entry
	err := t.walk(ctx, t.end(d), d, within, nearListed, func(e *entry) (bool, error) {
		if e.mayBeLike(t.model) && e.writes.updates() {
			budget--
		}
		if isNew := (e.position-t.edges[d].position)*int(d) > 0; !isNew {
			return budget > 0, nil
		}
		alike, err := t.isLike(ctx, e, t.model, d)
		if err != nil {
			return false, err
		}
		if alike {
			found = append(found, e)
		}
		t.edges[d] = e
		return budget > 0, nil
	})
	if d == Later {
		t.alike = append(t.alike, found...)
	} else {
		slices.Reverse(found)
		t.alike = append(found, t.alike...)
	}
	return err
}

// selectMembers finds the model's job among the alike commits. There are three cases:
//
//   - None of them is beyond the margin of the members so far. All depart from routine.
//   - The model is in a segment that is too dense for the rate of those. The dense segments depart.
//   - Otherwise the job may be short, or fill the window. All depart, but the job must have at least half of them.
func (t *tracing) selectMembers() {
	departing := transactionsOf(t.alike)
	least := len(departing) / 2
	if rate := t.usualRate(); rate > 0 {
		dense := slices.Concat(denseSegments(departing, rate)...)
		if slices.Contains(dense, t.model.Transaction) {
			departing = dense
			least = 0
		}
	}
	inJob := map[*Transaction]bool{t.model.Transaction: true}
	for _, g := range findJobs(departuresOf(departing), neverMigrates) {
		if !g.hasStep(t.model) || len(g.steps) < least {
			continue
		}
		for _, d := range g.steps {
			inJob[d.Transaction] = true
		}
	}
	t.setMembers(slices.DeleteFunc(slices.Clone(t.alike), func(e *entry) bool { return !inJob[e.Transaction] }))
}

// selectPair makes members of the model and an alike commit, if their last batch makes them a job.
func (t *tracing) selectPair(ctx context.Context) error {
	for _, pair := range slices.Backward(findPairs(departuresOf(transactionsOf(t.alike)), neverMigrates)) {
		if !pair.hasStep(t.model) {
			continue
		}
		isJob, err := hasLastBatch(ctx, t.history, pair)
		if err != nil {
			return err
		}
		if isJob {
			t.setMembers(slices.DeleteFunc(slices.Clone(t.alike), func(e *entry) bool { return !pair.hasStep(e) }))
			return nil
		}
	}
	return nil
}

func departuresOf(commits []*Transaction) []*departure {
	departures := make([]*departure, len(commits))
	for i, commit := range commits {
		departures[i] = &departure{Transaction: commit, began: commit.Time}
	}
	return departures
}

// neverMigrates holds for the commits that are like a seed, since a seed has no DDL.
func neverMigrates(*departure) bool { return false }

func (g *group) hasStep(e *entry) bool {
	return slices.ContainsFunc(g.steps, func(d *departure) bool { return d.Transaction == e.Transaction })
}

// usualRate returns the alike commits per second in the window, beyond the margin of the members.
func (t *tracing) usualRate() float64 {
	margin := t.extent.margin()
	outside := 0
	for _, e := range t.alike {
		if t.extent.Distance(e.bucket()) > margin {
			outside++
		}
	}
	var length time.Duration
	for d, edge := range t.edges {
		length += max(0, distance(t.end(d), edge)-margin)
	}
	return float64(outside) / max(length, minSlack).Seconds()
}

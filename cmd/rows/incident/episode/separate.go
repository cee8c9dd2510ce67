package episode

import (
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

// This file separates the transactions of a run from routine ones that have the same activity, as when a script deletes
// orders while customers cancel some too. finder.addRuns calls it with a runPart, which has all commits with that
// activity in a window around the run. There are two kinds of evidence: a job's commits are denser in time than routine
// ones, and they may have another shape, which here means the families and verbs of all their effects.

const (
	inStepFactor  = 2      // the tables of one loop differ by less than this in their commits and their duration
	significant   = 12     // the logarithm of a likelihood ratio that chance reaches once in 160,000 tries
	maxJobRate    = 10_000 // commits per second; one session achieves no more
	rareGap       = 0.02   // of the usual gap; only this share of routine commits follow another so closely
	chanceCommits = 3      // one request may commit so often, however rare it is
)

// separate returns the commits that belong to a run, and may overwrite p.commits. There are four cases:
//
//   - The run was read only because it may be part of p.job. See alternating.
//   - The activity does not occur otherwise, or is on a migration tool's table. All commits in or next to the run
//     belong.
//   - The run is too short for statistics. Its commits belong unless the activity is steady.
//   - Otherwise the commits in dense segments belong, without those of routine shapes.
func (f *finder) separate(p *runPart) []*Transaction {
	rate := f.usualRate(p.Run)
	switch {
	case p.purpose == ofJob:
		return f.alternating(p, rate)
	case rate == 0, f.isRecord(p.Family):
		return slices.DeleteFunc(p.commits, func(t *Transaction) bool { return p.Distance(t.bucket()) > programPause })
	case p.Count < minSample:
		return slices.DeleteFunc(p.commits, func(t *Transaction) bool { return f.isSteady(p.Activity) || !p.includes(t) })
	}
	var dense []*Transaction
	var inside time.Duration
	for _, segment := range denseSegments(p.commits, rate) {
		dense = append(dense, segment...)
		inside += segment[len(segment)-1].Time.Sub(segment[0].Time)
	}
	return f.withoutRoutineShapes(p, dense, inside, rate)
}

// withoutRoutineShapes filters some commits of p, which took the time inside. rate is the activity's usual number of
// commits per second. A shape is routine if it is a minority, routine explains its number, and all its activities
// occur at other times too.
//
// Routine commits of the job's own shape cannot be removed. p.routineShare and p.blurred tell of them.
func (f *finder) withoutRoutineShapes(p *runPart, commits []*Transaction, inside time.Duration, rate float64) []*Transaction {
	// ratio converts a count outside that time into the count that is to be expected inside it.
	ratio := inside.Seconds() / max(p.window.duration()-inside, f.width).Seconds()
	expected := rate * inside.Seconds()
	all := splitByShape(p.commits)
	var members []*Transaction
	var alikeOutside float64
	for shape, within := range splitByShape(commits) {
		outside := float64(len(all[shape]) - len(within))
		minority := len(within)*similarity < len(commits)
		explained := float64(len(within)) <= burstFactor*max(expected, outside*ratio)+chanceCommits
		novel := within[0].hasEffect(func(e Effect) bool { return f.usualRate(Run{e.Activity, p.Bucket}) == 0 })
		if !minority || !explained || novel {
			members = append(members, within...)
			alikeOutside += outside
		}
	}
	// The surrounding commits give a better estimate than the usual rate, if there are enough.
	sampled := len(p.commits)-len(commits) >= minSample
	if sampled {
		expected = alikeOutside * ratio
	}
	p.routineShare = expected / float64(max(len(members), 1))
	p.blurred = alikeOutside > 0 || !sampled || len(members) < len(commits)
	return members
}

// alternating returns the commits during p.job if they seem to be part of it, and otherwise nil.
//
// The small ones must be far more than the usual rate, the rate around the job and a rush of traffic explain. If the job
// lacks their activity so far, they must also keep step with it.
func (f *finder) alternating(p *runPart, rate float64) []*Transaction {
	job := p.job
	var during []*Transaction
	var extent Bucket
	small := 0
	for _, t := range p.commits {
		if job.Distance(t.bucket()) <= job.slack() {
			during = append(during, t)
			extent.add(t.bucket())
			if isSmall(t) {
				small++
			}
		}
	}
	around := float64(len(p.commits)-len(during)) / (2 * readMargin).Seconds()
	inside := job.duration() + 2*job.slack()
	explained := outlierFactor*max(rate, around)*inside.Seconds() + burstFactor*f.rush(p.Run)
	rounds := slices.Max(slices.Collect(maps.Values(job.Counts)))
	inStep := extent.Count >= max(minSample, rounds/similarity) && extent.duration() >= job.duration()/inStepFactor
	if float64(small) <= explained || (job.Counts[p.Activity] == 0 && !inStep) {
		return nil
	}
	return f.withoutRoutineShapes(p, during, inside, rate)
}

// rush returns the transactions that raised traffic added to the intervals of a run.
func (f *finder) rush(r Run) (added float64) {
	for _, b := range f.small[r.Activity] {
		if b.Distance(r.Bucket) == 0 {
			added += f.levels[r.Activity] * max(0, f.load[r.Database][f.interval(b)]-1)
		}
	}
	return added
}

// usualRate returns the transactions per second that a run's activity has otherwise.
func (f *finder) usualRate(r Run) float64 {
	if level := f.levels[r.Activity]; level > 0 {
		return level / f.width.Seconds()
	}
	if !f.knows(r.Database, r.First) {
		return 0
	}
	occasions := 0 // and not transactions, which other jobs would inflate
	for _, b := range f.small[r.Activity] {
		if b.Distance(r.Bucket) > 0 {
			occasions++
		}
	}
	return float64(occasions) / f.length().Seconds()
}

func shapeOf(t *Transaction) string {
	var shape strings.Builder
	for _, e := range t.Effects {
		shape.WriteString(e.Family)
		shape.WriteByte(byte(e.Verb))
	}
	return shape.String()
}

func splitByShape(list []*Transaction) map[string][]*Transaction {
	shapes := map[string][]*Transaction{}
	for _, t := range list {
		shape := shapeOf(t)
		shapes[shape] = append(shapes[shape], t)
	}
	return shapes
}

// denseSegments returns the parts of a list that a Poisson process of the given rate does not explain. It takes the
// likeliest one, and then searches what lies before and after it for the slower phases of the job.
func denseSegments(list []*Transaction, rate float64) [][]*Transaction {
	var best segment
	// The job's rate is unknown, so try ever higher multiples of the usual one.
	for factor := burstFactor; factor*rate < maxJobRate || factor == burstFactor; factor *= burstFactor {
		if s := likeliestSegment(list, rate, factor); s.score > best.score {
			best = s
		}
	}
	if best.score < significant {
		return nil
	}
	// A job can stall. Commits that follow each other far closer than usual ones do still belong to it.
	follows := func(i int) bool {
		return list[i].Time.Sub(list[i-1].Time).Seconds() < min(rareGap/rate, stall.Seconds())
	}
	for best.from > 0 && follows(best.from) {
		best.from--
	}
	for best.to < len(list) && follows(best.to) {
		best.to++
	}
	before := denseSegments(list[:best.from], rate)
	after := denseSegments(list[best.to:], rate)
	return slices.Concat(before, [][]*Transaction{list[best.from:best.to]}, after)
}

// segment is list[from:to] of a list of commits, with the score that likeliestSegment gives it.
type segment struct {
	from, to int
	score    float64
}

// likeliestSegment finds where a rate was most likely raised by a factor. The gaps of a Poisson process are
// exponentially distributed, so the log-likelihood ratio of a gap under the two rates is log(factor) -
// (factor-1)*rate*gap. Short gaps score above zero, and long ones below. Kadane's algorithm finds the successive gaps
// with the highest sum.
func likeliestSegment(list []*Transaction, rate, factor float64) (best segment) {
	var current segment
	gain := math.Log(factor)
	for i := 1; i < len(list); i++ {
		gap := list[i].Time.Sub(list[i-1].Time).Abs().Seconds()
		current.score += gain - (factor-1)*rate*gap
		current.to = i + 1
		if current.score <= 0 {
			current = segment{from: i}
		} else if current.score > best.score && current.to-current.from >= minSlowRepeats {
			best = current
		}
	}
	return best
}

package episode

import (
	"math"
	"slices"
	"strings"
	"time"
)

// This file separates the transactions of a run from routine ones that have the same activity, as when a script deletes
// orders while customers cancel some too. finder.addSmall calls it with a runPart, which has all commits with that
// activity in a window around the run. There are two kinds of evidence: a job's commits are denser in time than routine
// ones, and they may have another shape, which here means the families and verbs of all their effects.

// separate returns the commits that belong to a run, and may overwrite p.commits. There are four cases:
//
//   - The run was read only because it may be part of the job p.loop. See alternating.
//   - The activity does not occur otherwise, or is on a migration tool's table. All commits in or next to the run
//     belong.
//   - The run is too short for statistics. Its commits belong unless the activity is steady.
//   - Otherwise the commits in dense segments belong, without the shapes that are about as frequent outside them.
//
// Routine commits of the job's own shape cannot be removed. p.normal receives their estimated share of the result, and
// p.edges whether they make its ends uncertain.
func (f *finder) separate(p *runPart) []*Transaction {
	rate := f.usualRate(p.Run)
	if p.loop != nil {
		return p.alternating(rate, f.rush(p.Run))
	}
	if rate == 0 || f.isRecord(p.Family) {
		return slices.DeleteFunc(p.commits, func(t *Transaction) bool { return p.Distance(t.bucket()) > shortPause })
	}
	if p.Count < minJob { // too few to have a rate
		return slices.DeleteFunc(p.commits, func(t *Transaction) bool { return f.levels[p.Activity] > 0 || !p.includes(t) })
	}
	var dense []*Transaction
	var inside time.Duration
	for _, segment := range denseSegments(p.commits, rate) {
		dense = append(dense, segment...)
		inside += segment[len(segment)-1].Time.Sub(segment[0].Time)
	}
	all := countShapes(p.commits)
	within := countShapes(dense)
	// ratio converts a count outside the segments into the count that is to be expected inside them.
	ratio := inside.Seconds() / max(p.window.duration()-inside, f.width).Seconds()
	usual := map[string]bool{}
	var outside, inseparable float64 // the commits outside the segments, and those of them with a member's shape
	for shape, n := range all {
		others := n - within[shape]
		outside += others
		// A usual shape repeats outside, is at most about three times as frequent inside, and is a minority there.
		usual[shape] = others >= 3 && within[shape] <= 3*others*ratio+3 && 2*within[shape] < float64(len(dense))
		if !usual[shape] && within[shape] > 0 {
			inseparable += others
		}
	}
	members := slices.DeleteFunc(dense, func(t *Transaction) bool { return usual[shapeOf(t)] })
	// Estimate the routine members from the surrounding commits if there are enough, and otherwise from the usual rate.
	normal := rate * inside.Seconds()
	if outside >= minJob {
		normal = inseparable * ratio
	}
	p.normal = normal / float64(max(len(members), 1))
	p.edges = inseparable > 0 || outside < minJob
	return members
}

// alternating returns the commits during the job p.loop if they seem to be part of it, and otherwise nil. rate is the
// activity's usual number of commits per second, and rush is the number that raised traffic explains.
//
// The small ones must be ten times as many as expected from that rate or from the rate around the job, plus three times
// the rush. If the job has no counted transactions with the activity, they must also keep step with it: they must
// number half of its deletes, and extend over half of its time.
func (p *runPart) alternating(rate, rush float64) []*Transaction {
	// The job's pace is three of its average gaps, and at least a second. p.commits reach about readMargin beyond each
	// end.
	job := p.loop
	var during []*Transaction
	var extent Bucket
	small := 0
	for _, t := range p.commits {
		if job.Distance(t.bucket()) <= job.pace() {
			during = append(during, t)
			extent.add(t.bucket())
			if isSmall(t) {
				small++
			}
		}
	}
	around := float64(len(p.commits)-len(during)) / (2 * readMargin).Seconds()
	expected := max(rate, around) * (job.duration() + 2*job.pace()).Seconds()
	inStep := extent.Count >= max(minJob, job.deletes/2) && extent.duration() >= job.duration()/2
	if small == 0 || float64(small) < 10*expected+3*rush || (job.counts[p.Activity] == 0 && !inStep) {
		return nil
	}
	p.normal = expected / float64(small)
	p.edges = true
	return during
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

func countShapes(list []*Transaction) map[string]float64 {
	counts := map[string]float64{}
	for _, t := range list {
		counts[shapeOf(t)]++
	}
	return counts
}

// denseSegments returns the parts of a list that a Poisson process of the given rate does not explain. It takes the
// likeliest one, and then searches what lies before and after it for the slower phases of the job.
func denseSegments(list []*Transaction, rate float64) [][]*Transaction {
	const significant = 12 // the logarithm of a likelihood ratio
	var best segment
	// The job's rate is unknown, so try 3, 9, 27, ... times the usual one, up to 10,000 commits per second.
	for factor := 3.0; factor*rate < 10_000 || factor == 3; factor *= 3 {
		if s := likeliestSegment(list, rate, factor); s.score > best.score {
			best = s
		}
	}
	if best.score < significant {
		return nil
	}
	// A job can stall. Commits that follow each other far closer than usual ones do still belong to it.
	follows := func(i int) bool {
		return list[i].Time.Sub(list[i-1].Time).Seconds() < min(0.02/rate, longPause.Seconds())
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
		} else if current.score > best.score && current.to-current.from >= minJob/2 {
			best = current
		}
	}
	return best
}

package episode

import (
	"cmp"
	"slices"
	"time"
)

// This file finds the jobs among departures, both those of a Search and those around a seed. findJobs collects the
// transactions of one shape, removes those of quite another size, divides the rest at pauses, and joins the jobs that ran
// in turns.

const (
	programPause = 5 * time.Second  // a program begins its next statement within this time, and a person rarely does
	stall        = 30 * time.Second // a program may wait so long for a lock or a checkpoint
	maxJobPause  = 15 * time.Minute // a throttled job may sleep so long between its batches

	minRepeats     = 3  // make a job at a program's pace or at equal gaps; two may be a mistake and its repair
	minSlowRepeats = 5  // make a job at any pace; a person may need a few attempts
	outlierFactor  = 10 // the batches of a job vary in size and pace, but by less than an order of magnitude
	slackGaps      = 3  // a job's next transaction is due within so many of its average gaps
	sleepParts     = 10 // the gaps of a program that sleeps differ by at most one such part, and a person's by more
)

// group is departures that belong together.
type group struct {
	Bucket
	steps []*departure
}

func newGroup(steps ...*departure) *group {
	g := &group{}
	g.append(steps...)
	return g
}

func (g *group) append(steps ...*departure) {
	g.steps = append(g.steps, steps...)
	for _, d := range steps {
		g.add(d.bucket())
	}
}

// minSlack allows for the delays that locks and the scheduler cause, however fast a job is.
const minSlack = time.Second

// slack is the time before and after a job in which more of its transactions are to be expected.
func (b Bucket) slack() time.Duration {
	return max(minSlack, slackGaps*b.duration()/time.Duration(b.Count))
}

// margin is the time before and after a job that still counts as its own: a gap that its pace hardly allows.
func (b Bucket) margin() time.Duration {
	return min(max(minSlack, outlierFactor*b.duration()/time.Duration(b.Count)), maxJobPause)
}

// isJob reports whether a group repeats its shape often enough for its pace.
func (g *group) isJob() bool {
	if g.Count < minRepeats || g.Count >= minSlowRepeats {
		return g.Count >= minRepeats
	}
	gap := averageGap(g.steps)
	regular := true
	for i := 1; i < len(g.steps); i++ {
		deviation := g.steps[i].Time.Sub(g.steps[i-1].Time) - gap
		regular = regular && deviation.Abs() <= gap/sleepParts/2
	}
	return gap <= programPause || regular
}

// findJobs returns a group for each job and for each other departure, in the order of their first commits. The steps of
// migrations stay alone. Two departures are a job only if departure.pair says so.
func findJobs(departures []*departure, migrates func(*departure) bool) []*group {
	var jobs, singles []*group
	for _, alike := range byShape(departures, migrates) {
		batches, alone := withoutOutliers(alike.steps)
		for _, g := range splitAtPauses(batches) {
			isJob := g.isJob()
			for _, d := range g.steps {
				d.inJob = isJob
			}
			if !isJob {
				alone = append(alone, g.steps...)
			} else if i := slices.IndexFunc(jobs, g.alternatesWith); i >= 0 {
				jobs[i].append(g.steps...)
			} else {
				jobs = append(jobs, g)
			}
		}
		for _, d := range alone {
			if d.pair == nil {
				singles = append(singles, newGroup(d))
				continue
			}
			d.inJob = true
			if d == d.pair.steps[0] {
				jobs = append(jobs, newGroup(d.pair.steps...))
			}
		}
	}
	all := append(jobs, singles...)
	slices.SortFunc(all, func(a, b *group) int { return cmp.Compare(a.Start, b.Start) })
	return all
}

// findPairs returns each two successive departures that are in no job, but may be the full batches of one. Only a last
// batch can tell; see hasLastBatch.
func findPairs(departures []*departure, migrates func(*departure) bool) (pairs []*group) {
	var alone []*departure
	for _, g := range findJobs(departures, migrates) {
		if d := g.steps[0]; !d.inJob && !isSmall(d.Transaction) && d.has(Verb.harms) {
			alone = append(alone, d)
		}
	}
	for _, alike := range byShape(alone, migrates) {
		for i := 1; i < len(alike.steps); i++ {
			a, b := alike.steps[i-1], alike.steps[i]
			if max(a.batchSize(), b.batchSize()) <= outlierFactor*min(a.batchSize(), b.batchSize()) {
				pairs = append(pairs, newGroup(a, b))
			}
		}
	}
	return pairs
}

// byShape groups the departures that repeat one another within maxJobPause.
func byShape(departures []*departure, migrates func(*departure) bool) (all []*group) {
	var open []*group
	for _, d := range departures {
		if migrates(d) {
			all = append(all, newGroup(d))
			continue
		}
		open = slices.DeleteFunc(open, func(g *group) bool { return d.pauseAfter(g.Last) > maxJobPause })
		i := slices.IndexFunc(open, func(g *group) bool { return d.repeats(g.steps[0]) || d.repeats(g.steps[len(g.steps)-1]) })
		if i < 0 {
			i = len(open)
			open = append(open, newGroup())
			all = append(all, open[i])
		}
		open[i].append(d)
	}
	return all
}

// repeats reports whether two departures are of one run or of one shape. A cascade or a trigger does not find rows
// every time, so one may have more activities than the other.
func (d *departure) repeats(o *departure) bool {
	if d.run != nil && d.run == o.run {
		return true
	}
	return d.has(Verb.harms) == o.has(Verb.harms) && (d.covers(o.Transaction) || o.covers(d.Transaction))
}

// withoutOutliers removes the steps that are far larger than the rest, and too few to be a job themselves. An example
// is an UPDATE of a whole table amid the batches of a job that fills it.
func withoutOutliers(steps []*departure) (batches, outliers []*departure) {
	if len(steps) < minRepeats {
		return steps, nil
	}
	sizes := make([]int64, len(steps))
	for i, d := range steps {
		sizes[i] = d.batchSize()
	}
	slices.Sort(sizes)
	limit := outlierFactor * sizes[len(sizes)-minRepeats]
	for _, d := range steps {
		if d.batchSize() > limit {
			outliers = append(outliers, d)
		} else {
			batches = append(batches, d)
		}
	}
	return batches, outliers
}

// batchSize returns the rows that a departure wrote. In a run, only those of the run's activity count.
func (d *departure) batchSize() (rows int64) {
	for _, e := range d.Effects {
		if d.run == nil || e.Activity == d.run.Activity {
			rows += e.Rows
		}
	}
	return rows
}

// splitAtPauses divides steps at each gap that is longer than a stall, and far longer than the gaps around it. What
// follows may be the same job, but also its repair.
func splitAtPauses(steps []*departure) (parts []*group) {
	from := 0
	for i := 1; i < len(steps); i++ {
		pause := steps[i].pauseAfter(steps[i-1].Time)
		if pause <= stall {
			continue
		}
		before := steps[max(from, i-minSlowRepeats):i]
		after := steps[i:min(len(steps), i+minSlowRepeats)]
		if pause > outlierFactor*max(averageGap(before), averageGap(after)) {
			parts = append(parts, newGroup(steps[from:i]...))
			from = i
		}
	}
	return append(parts, newGroup(steps[from:]...))
}

func averageGap(steps []*departure) time.Duration {
	return steps[len(steps)-1].Time.Sub(steps[0].Time) / time.Duration(max(1, len(steps)-1))
}

// alternatesWith reports whether two jobs are one loop, such as one that deletes an order's items and then the order.
// Their commits interleave, and they begin and end together.
func (g *group) alternatesWith(o *group) bool {
	slack := max(g.slack(), o.slack())
	return g.overlaps(o.Bucket) && g.First.Sub(o.First).Abs() <= slack && g.Last.Sub(o.Last).Abs() <= slack
}

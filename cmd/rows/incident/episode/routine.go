package episode

import (
	"cmp"
	"math"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file decides which parts of one series are routine. norm.go takes each series through three steps:
//
//  1. grid.level finds its steady rate, if it has one.
//  2. grid.bursts finds the intervals that exceed that rate.
//  3. grid.departures keeps the bursts that lack precedents. A precedent is another burst of the series, earlier or
//     later, that is not much smaller and was not undone.

const day = 24 * time.Hour

// ShortHistory is the length below which a history proves nothing to be routine, since a single job can fill it.
const ShortHistory = 10 * time.Minute

// What is steady.
const (
	steadyFor    = 4 * time.Hour   // a day; office hours last longer, and an accident is noticed sooner
	minOccasions = 5               // fewer intervals or bursts show no habit
	idleAfter    = 2 * maxJobPause // work that resumes later is a new occasion, and not the same job
	idleParts    = 8               // in a short history, a pause of one such part of it is idle too
	startParts   = 10              // work that began in the first such part of the history may be older than that
)

// What is a burst.
const (
	swing       = 1.5 // traffic varies by this factor within its busy hours
	burstFactor = 3.0 // and does not reach this one without a cause
	deviations  = 3   // a Poisson count exceeds so many standard deviations in about one interval of 700
	similarity  = 4   // the sizes of one job's runs differ by up to this factor, as between Sunday and Monday
)

// What recurs.
const (
	recurringFor  = 110 * time.Minute // three hourly bursts extend over this, even if the first was late
	scheduleDrift = 20 * time.Minute  // a nightly job may wait so long for the one before it
	timerDrift    = 5 * time.Minute   // a timer fires at most so late,
	timerParts    = 20                // and at most one such part of its period
	turnParts     = 50                // the same where timing alone excuses a mass change
	fewBursts     = 3                 // among more, one matches a time of day by chance
)

// How many bursts at any times make another one routine. The more it would hide, the more it takes.
const (
	minPrecedents        = 2  // one may be the same mistake
	massPrecedents       = 4  // for mass updates and deletes, of which a week has a few by hand
	dropPrecedents       = 8  // more than one for each day of a week
	definitionPrecedents = 50 // all functions are one family, so deployments must not suffice
)

// series is the nonempty intervals of an activity, in WAL order.
type series []Bucket

func (s series) total() (sum Bucket) {
	for _, b := range s {
		sum.add(b)
	}
	return sum
}

func (s series) includes(t *Transaction) bool {
	return slices.ContainsFunc(s, func(b Bucket) bool { return b.includes(t) })
}

// after sums the intervals that end after an LSN.
func (s series) after(lsn pg.LSN) Bucket {
	return slices.DeleteFunc(slices.Clone(s), func(b Bucket) bool { return b.End <= lsn }).total()
}

// near sums the intervals within a margin of a bucket.
func (s series) near(o Bucket, margin time.Duration) (sum Bucket) {
	for _, b := range s {
		if b.Distance(o) <= margin {
			sum.add(b)
		}
	}
	return sum
}

// grid divides the known history into intervals.
type grid struct {
	from, to time.Time
	width    time.Duration
}

func (g grid) length() time.Duration { return max(g.to.Sub(g.from), g.width) }

// interval returns the number of the interval in which a bucket begins.
func (g grid) interval(b Bucket) int64 { return int64(b.First.Sub(g.from) / g.width) }

// series merges the buckets that begin in the same interval.
func (g grid) series(buckets []Bucket) (s series) {
	slices.SortFunc(buckets, func(a, b Bucket) int { return cmp.Compare(a.Start, b.Start) })
	for _, b := range buckets {
		if last := len(s) - 1; last >= 0 && g.interval(s[last]) == g.interval(b) {
			s[last].add(b)
		} else {
			s = append(s, b)
		}
	}
	return s
}

// mostOfHistory is the time for which work must go on to be the rule in a short history, and not the exception.
func (g grid) mostOfHistory() time.Duration { return g.length() / 2 }

// fills reports whether work has gone on since the history began. In a short history, only that tells routine from a job.
//
// all sums the work, and occasions is the number of its parts. The work must extend over half of the history, and must
// have begun soon after the history did, as measured by the history's length and by the work's own pace.
func (g grid) fills(all Bucket, occasions int) bool {
	if occasions < minOccasions || all.duration() < max(g.mostOfHistory(), programPause) {
		return false
	}
	delay := all.First.Sub(g.from)
	if g.length() < ShortHistory {
		return delay <= min(g.length()/startParts, outlierFactor*all.duration()/time.Duration(all.Count))
	}
	return delay <= max(g.length()/startParts, slackGaps*all.duration()/time.Duration(occasions))
}

// level returns the transactions in an interval of a series' busy hours, or 0 if the series is not steady. A destructive
// series is not its own norm merely because it takes up most of a short history.
//
// A series is steady if it is active, counting short pauses, for the busy time: four hours for each day of history, but
// at least four hours, and at most half of the history. The level is then the highest count that remains after the
// busiest intervals, worth that time, are set aside. A shorter accident therefore cannot set the level. A sparse series
// has too few intervals for that, and its level is the share of its active intervals that have a commit.
func (g grid) level(s series, destructive bool) float64 {
	var active time.Duration
	counts := make([]int64, len(s))
	for i, b := range s {
		counts[i] = b.Count
		active += b.duration()
		if i > 0 && b.Distance(s[i-1]) <= min(idleAfter, g.length()/idleParts) {
			active += b.Distance(s[i-1])
		}
	}
	busy := min(max(steadyFor, g.length()/(day/steadyFor)), g.mostOfHistory())
	if active < busy || len(s) < minOccasions {
		return 0
	}
	if destructive && active < steadyFor && !g.fills(s.total(), len(s)) {
		return 0
	}
	slices.Sort(counts)
	if rank := int(busy / g.width); rank < len(counts) {
		return float64(counts[len(counts)-1-rank])
	}
	return min(1, float64(len(s))*g.width.Seconds()/active.Seconds())
}

// burst is successive intervals above a series' level.
type burst struct {
	Bucket
	excess   float64 // the number of transactions beyond those expected
	undone   bool    // it overlaps a job that was undone, so it is no precedent
	distinct bool    // chance does not explain it
}

// bursts returns the bursts of a series. load maps the number of an interval to the factor by which all traffic of the
// database was higher then, which raises the expected count alike.
//
// An interval is part of a burst if it exceeds 1.5 times the expected count by three standard deviations of a Poisson
// process. The burst is distinct if one of its intervals exceeds twice that threshold. At a level of 100, these limits
// are 181 and 362. At a level of 0, any commit is a distinct burst.
func (g grid) bursts(s series, level float64, load map[int64]float64) (found []burst) {
	for _, b := range s {
		expected := level * max(1, load[g.interval(b)])
		raised := swing*expected + deviations*math.Sqrt(expected)
		if level > 0 {
			raised++
		}
		if float64(b.Count) <= raised {
			continue
		}
		if len(found) == 0 || found[len(found)-1].Distance(b) > max(g.width, programPause) {
			found = append(found, burst{})
		}
		last := &found[len(found)-1]
		last.add(b)
		last.excess += float64(b.Count) - expected
		last.distinct = last.distinct || float64(b.Count) > raised*burstFactor/swing
	}
	return found
}

// daysApart reports whether two bursts ran at the same time on different days, allowing for daylight saving time.
func daysApart(a, b Bucket) bool {
	days := b.First.Sub(a.First).Round(day)
	if days == 0 {
		return false
	}
	a.First = a.First.Add(days)
	a.Last = a.Last.Add(days)
	return a.Distance(b) <= scheduleDrift || (a.First.Sub(b.First).Abs()-time.Hour).Abs() <= timerDrift
}

// scheduled reports whether a burst repeats those of other days. One match among many irregular bursts is chance, and a single
// transaction explains only the one that is closest to its time.
func scheduled(b Bucket, alike series) bool {
	matches := 0
	for _, o := range alike {
		due := o.First.Add(b.First.Sub(o.First).Round(day))
		isCloser := func(rival Bucket) bool { return rival.First.Sub(due).Abs() < b.First.Sub(due).Abs() }
		if daysApart(b, o) && (o.Count > 1 || !slices.ContainsFunc(alike, isCloser)) {
			matches++
		}
	}
	return matches >= minPrecedents || (matches == 1 && len(alike) <= fewBursts)
}

// periodic reports whether a burst and two others are equally spaced.
func periodic(b Bucket, others series) bool {
	for i := 1; i < len(others); i++ {
		times := []time.Time{others[i-1].First, others[i].First, b.First}
		slices.SortFunc(times, time.Time.Compare)
		period := times[1].Sub(times[0])
		if (times[2].Sub(times[1]) - period).Abs() <= min(period/timerParts, timerDrift) {
			return true
		}
	}
	return false
}

func precedentsNeeded(verb Verb, large bool) int {
	switch {
	case verb == Redefine:
		return definitionPrecedents
	case verb.isDDL() && verb.harms():
		return dropPrecedents
	case large && verb.harms():
		return massPrecedents
	}
	return minPrecedents
}

// recurs reports whether a burst is routine, given all bursts of its series. There are three ways to be routine:
//
//   - The burst and its precedents extend over recurringFor, and the needed number of them are well apart from it. Two
//     suffice if they and the burst are equally spaced.
//   - They extend over less, but have gone on since the history began.
//   - It ran at the same time on other days.
//
// A nightly job is no precedent for the afternoon. So bursts with a daily schedule count only for the last case, unless
// three similar bursts lie within a day of this one.
func (g grid) recurs(b burst, all []burst, needed int) bool {
	var alike series
	recent := 0
	for _, o := range all {
		if o.Start == b.Start || o.undone || o.excess*similarity < b.excess {
			continue
		}
		alike = append(alike, o.Bucket)
		if o.Distance(b.Bucket) < day {
			recent++
		}
	}
	precedents := alike
	if recent < fewBursts {
		precedents = slices.DeleteFunc(slices.Clone(alike), func(o Bucket) bool { return scheduled(o, alike) })
	}
	// The other parts of an interrupted job are no precedents, unless the job has always run.
	whole := precedents.total()
	whole.add(b.Bucket)
	distant := len(slices.DeleteFunc(slices.Clone(precedents), func(o Bucket) bool { return o.Distance(b.Bucket) < idleAfter }))
	if whole.duration() >= recurringFor && (distant >= needed || (distant >= minPrecedents && periodic(b.Bucket, precedents))) {
		return true
	}
	always := whole.duration() < recurringFor && g.fills(whole, len(precedents)+1)
	return always || scheduled(b.Bucket, alike)
}

// departures returns the bursts since a time that do not recur, joined across the pauses of a job.
func (g grid) departures(all []burst, since time.Time, precedents int) (found series) {
	for _, b := range all {
		if !b.distinct || b.Last.Before(since) || g.recurs(b, all, precedents) {
			continue
		}
		if last := len(found) - 1; last >= 0 && found[last].Distance(b.Bucket) <= maxJobPause {
			found[last].add(b.Bucket)
		} else {
			found = append(found, b.Bucket)
		}
	}
	return found
}

// minTimerPeriod is the shortest period of cron. Equal gaps below it are common among requests.
const minTimerPeriod = time.Minute

// missingFrom reports whether a transaction took the turn of a series that runs by a timer. That is so if the two
// buckets before it are single commits at least minTimerPeriod apart, and it follows after the same time.
func (s series) missingFrom(t *Transaction) bool {
	next, _ := slices.BinarySearchFunc(s, t, func(b Bucket, t *Transaction) int { return cmp.Compare(b.Start, t.Start) })
	if next < 2 || s[next-1].Count+s[next-2].Count > 2 {
		return false
	}
	period := s[next-1].Last.Sub(s[next-2].Last)
	return period >= minTimerPeriod && (t.Time.Sub(s[next-1].Last)-period).Abs() <= period/turnParts
}

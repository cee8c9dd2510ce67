package episode

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file decides which parts of one series are routine.

const (
	day = 24 * time.Hour

	steadyFor    = 4 * time.Hour     // work that goes on for so long is routine
	recurringFor = 110 * time.Minute // and so are bursts over so long a time, such as three hourly ones
	maxJobPause  = 15 * time.Minute  // between the parts of one job
	shortHistory = 10 * time.Minute  // a single job can fill it
	similarity   = 4                 // sizes within this factor are alike
)

// series is the nonempty intervals of an activity, in WAL order.
type series []Bucket

func (s series) total() (sum Bucket) {
	for _, b := range s {
		sum.add(b)
	}
	return sum
}

// of returns the bucket that includes a transaction, or an empty one.
func (s series) of(t *Transaction) Bucket {
	if i := slices.IndexFunc(s, func(b Bucket) bool { return b.includes(t) }); i >= 0 {
		return s[i]
	}
	return Bucket{}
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

// fills reports whether work has gone on since the history began. In a short history, only that tells routine from a job.
func (g grid) fills(all Bucket, occasions int) bool {
	if occasions < 5 || all.duration() < max(g.length()/2, shortPause) {
		return false
	}
	delay := all.First.Sub(g.from)
	if g.length() < shortHistory {
		return delay <= min(g.length()/10, 10*all.duration()/time.Duration(all.Count))
	}
	return delay <= max(g.length()/10, 2*all.duration()/time.Duration(occasions))
}

// level returns the transactions in an interval of a series' busy hours, or 0 if the series is not steady. A suspect
// series is not its own norm merely because it takes up most of a short history.
func (g grid) level(s series, suspect bool) float64 {
	var active time.Duration
	counts := make([]int64, len(s))
	for i, b := range s {
		counts[i] = b.Count
		active += b.duration()
		if i > 0 && b.Distance(s[i-1]) <= min(2*maxJobPause, g.length()/8) {
			active += b.Distance(s[i-1])
		}
	}
	busy := min(max(steadyFor, g.length()/6), g.length()/2)
	if active < busy || len(s) < 5 {
		return 0
	}
	if suspect && active < steadyFor && !g.fills(s.total(), len(s)) {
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
	excess   float64 // transactions
	distinct bool    // chance does not explain it
}

// bursts divides what exceeds a level. load has the intervals in which all traffic was higher, with the factor.
func (g grid) bursts(s series, level float64, load map[int64]float64) (found []burst) {
	for _, b := range s {
		expected := level * max(1, load[g.interval(b)])
		raised := 1.5*expected + 3*math.Sqrt(expected)
		if level > 0 {
			raised++
		}
		if float64(b.Count) <= raised {
			continue
		}
		if len(found) == 0 || found[len(found)-1].Distance(b) > max(g.width, shortPause) {
			found = append(found, burst{})
		}
		last := &found[len(found)-1]
		last.add(b)
		last.excess += float64(b.Count) - expected
		last.distinct = last.distinct || float64(b.Count) > 2*raised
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
	return a.Distance(b) <= 20*time.Minute || (a.First.Sub(b.First).Abs()-time.Hour).Abs() <= 5*time.Minute
}

// scheduled reports whether a burst repeats one of another day. A single transaction explains only the one that is
// closest to its time.
func scheduled(b Bucket, alike series) bool {
	return slices.ContainsFunc(alike, func(o Bucket) bool {
		if !daysApart(b, o) {
			return false
		}
		due := o.First.Add(b.First.Sub(o.First).Round(day))
		isCloser := func(rival Bucket) bool { return rival.First.Sub(due).Abs() < b.First.Sub(due).Abs() }
		return o.Count > 1 || !slices.ContainsFunc(alike, isCloser)
	})
}

// recurs reports whether a burst is routine, given all bursts of its series. It is if one that is not much smaller ran at
// the same time on another day, or if several did at any times. A nightly job is no precedent for the afternoon, nor is an
// occasional new definition for the next one.
func (g grid) recurs(verb Verb, b burst, all []burst) bool {
	var alike series
	recent := 0
	for _, o := range all {
		if o.Start == b.Start || o.excess*similarity < b.excess {
			continue
		}
		alike = append(alike, o.Bucket)
		if o.Distance(b.Bucket) < day {
			recent++
		}
	}
	if scheduled(b.Bucket, alike) {
		return true
	}
	precedents := alike
	if recent < 3 {
		precedents = slices.DeleteFunc(slices.Clone(alike), func(o Bucket) bool {
			return verb == Redefine || slices.ContainsFunc(alike, func(p Bucket) bool { return daysApart(o, p) })
		})
	}
	// The other parts of an interrupted job are no precedents, unless the job has always run.
	whole := append(precedents, b.Bucket).total()
	distant := len(slices.DeleteFunc(slices.Clone(precedents), func(o Bucket) bool { return o.Distance(b.Bucket) < 2*maxJobPause }))
	return (distant >= 2 && whole.duration() >= recurringFor) || g.fills(whole, len(precedents)+1)
}

// departures returns the bursts since a time that do not recur, joined across the pauses of a job.
func (g grid) departures(verb Verb, all []burst, since time.Time) (found series) {
	for _, b := range all {
		if !b.distinct || b.Last.Before(since) || g.recurs(verb, b, all) {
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

// missingFrom reports whether a transaction took the turn of a series that runs by a timer.
func (s series) missingFrom(t *Transaction) bool {
	next, _ := slices.BinarySearchFunc(s, t, func(b Bucket, t *Transaction) int { return cmp.Compare(b.Start, t.Start) })
	if next < 2 || s[next-1].Count+s[next-2].Count > 2 {
		return false
	}
	period := s[next-1].Last.Sub(s[next-2].Last)
	return period >= time.Minute && (t.Time.Sub(s[next-1].Last)-period).Abs() <= period/50
}

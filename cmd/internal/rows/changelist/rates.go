package changelist

import (
	"slices"
	"time"

	"everpage/pageapi"
	"everpage/wal/pg"
)

const (
	minRun = 100 // transactions
	surge  = 5   // times the normal rate
)

// series counts over time the transactions that made one kind of write to one table. It is ordered by Start; the buckets
// of different partitions may overlap.
type series []pageapi.WriteBucket

func between(from, to pg.Timestamp) time.Duration { return to.Time().Sub(from.Time()) }

// total merges the buckets.
func (s series) total() (sum pageapi.WriteBucket) {
	for _, b := range s {
		sum = pageapi.WriteBucket{Transactions: sum.Transactions + b.Transactions, Start: s[0].Start, First: s[0].First, End: max(sum.End, b.End), Last: max(sum.Last, b.Last)}
	}
	return sum
}

// during returns the buckets that overlap another, or lie within a margin of it.
func (s series) during(other pageapi.WriteBucket, margin time.Duration) series {
	return slices.DeleteFunc(slices.Clone(s), func(b pageapi.WriteBucket) bool {
		return between(b.Last, other.First) > margin || between(other.Last, b.First) > margin
	})
}

// episodes returns the periods in which the rate is far above its median over a span of the given length. If the
// series as a whole is abnormal, they are the periods in which it is active.
func (s series) episodes(width, length time.Duration, abnormal bool) (found []pageapi.WriteBucket) {
	const workday = 4 * time.Hour // the idle time of a table that is written for longer does not lower its median
	var intervals series
	for _, b := range s {
		if last := len(intervals) - 1; last >= 0 && between(intervals[last].First, b.First) < width/2 {
			intervals[last] = series{intervals[last], b}.total()
		} else {
			intervals = append(intervals, b)
		}
	}
	var counts []int64
	var active time.Duration
	for _, b := range intervals {
		counts, active = append(counts, b.Transactions), active+max(width, between(b.First, b.Last))
	}
	if active < workday && (abnormal || active < length/2) {
		counts = []int64{0}
	}
	slices.Sort(counts)
	for _, b := range intervals {
		if last := len(found) - 1; b.Transactions <= surge*counts[len(counts)/2] {
			continue
		} else if last >= 0 && between(found[last].Last, b.First) <= max(width, maxPause) {
			found[last] = series{found[last], b}.total()
		} else {
			found = append(found, b)
		}
	}
	return slices.DeleteFunc(found, func(b pageapi.WriteBucket) bool { return b.Transactions < minRun })
}

// densest returns the period that most exceeds a rate of one transaction per gap (Kadane's algorithm).
func (s series) densest(gap time.Duration) (best pageapi.WriteBucket) {
	excess := func(b pageapi.WriteBucket) time.Duration {
		return time.Duration(b.Transactions)*gap - between(b.First, b.Last)
	}
	best = s[0]
	current := best
	for _, b := range s[1:] {
		if current = (series{current, b}).total(); excess(current) < excess(b) {
			current = b
		}
		if excess(current) > excess(best) {
			best = current
		}
	}
	return best
}

// trim removes normal traffic from both ends of a series that consists mostly of a run. It also estimates how many normal
// transactions remain. Slow ends are normal only as far as the rest of the span bears out: elsewhere is the mean time
// between transactions there.
func (s series) trim(elsewhere time.Duration) (run pageapi.WriteBucket, normal int64) {
	all := s.total()
	var middle series
	var n int64
	for _, b := range s {
		if n <= all.Transactions*3/5 && n+b.Transactions >= all.Transactions*2/5 {
			middle = append(middle, b)
		}
		n += b.Transactions
	}
	core := middle.total()
	runGap := between(core.First, core.Last) / time.Duration(core.Transactions)
	core = s.densest(3 * runGap)
	outside, others := between(all.First, core.First)+between(core.Last, all.Last), all.Transactions-core.Transactions
	normalGap := outside / time.Duration(max(others, 1))
	if outside < time.Second || normalGap < surge*runGap { // a job can stall or slow down that much
		return all, 0
	}
	normalGap = max(normalGap, elsewhere/3) // normal rates vary over a day
	if run = s.densest(min(normalGap/2, max(20*runGap, maxPause))); run == all {
		return all, 0
	}
	return run, int64(between(run.First, run.Last) / max(normalGap, 1))
}

package episode

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file builds the norm from the periods that a search has read, and answers the search's two questions about it:
// whether a counted transaction departs from routine (departs), and which runs of small transactions do
// (smallDepartures). Both build a series and apply the rules of routine.go to it.

// Intervals is the number of buckets into which a History should divide a day.
const Intervals = 256

// A database is known after so much traffic. Setting one up or trying it out stays below at least one of these.
const (
	knownAfter     = 30 * time.Minute
	knownWrites    = 200
	knownIntervals = 20
)

const (
	minWidth     = 100 * time.Millisecond // shorter intervals would show only how processes were scheduled
	clockMargin  = time.Minute            // commit times are not quite in WAL order, so the span's start is inexact
	shrinkFactor = 2                      // the rows of a queue may take so many more transactions to delete than to insert
	gaugeQuorum  = 2                      // tables must agree on raised traffic, since one may be the audit log of a job
	maxGauges    = 3                      // so that the quorum is a majority
)

// norm is the series of all activities in the known history.
type norm struct {
	grid
	since time.Time // bursts that end earlier are not judged

	small   map[Activity]series          // the small transactions
	levels  map[Activity]float64         // the level of each series in small, or 0 if it is not steady
	traffic map[string]series            // the small writes of each database
	load    map[string]map[int64]float64 // of each database; see grid.bursts
	undone  []Bucket                     // the extents of the jobs that undos have reverted

	counted map[Activity][]sized // the counted transactions that are in effect
	judged  map[sizeClass]series // the cached results of departuresLike
}

// sized is a transaction with the size of one of its effects.
type sized struct {
	*Transaction
	size int64
}

// sizeClass is the effects of an activity that have at least some size.
type sizeClass struct {
	Activity
	least int64
}

// size is 0 for DDL, since the estimate of a table's rows depends on when it was analyzed.
func (e Effect) size() int64 {
	if e.Verb.isDDL() {
		return 0
	}
	return e.Rows
}

// isSmall reports whether a transaction has no DDL and fewer than MassRows rows. It may still have a note, because
// nodes also count the tuples of TOAST tables.
func isSmall(t *Transaction) bool { return !t.has(Verb.isDDL) && t.rows() < MassRows }

// newNorm merges periods, which are ordered newest first, onto one grid that is at least as coarse as each of them.
func newNorm(s *Search, periods []*Period) *norm {
	n := &norm{
		grid:  grid{from: periods[len(periods)-1].From, to: s.Span.Last},
		since: s.Span.First.Add(-clockMargin),
		small: map[Activity]series{}, levels: map[Activity]float64{}, traffic: map[string]series{}, load: map[string]map[int64]float64{},
		counted: map[Activity][]sized{}, judged: map[sizeClass]series{},
	}
	n.width = max(min(n.length(), day)/Intervals, minWidth)
	for _, p := range periods {
		n.width = max(n.width, p.Width)
		n.undone = append(n.undone, p.Undone...)
		for a, buckets := range p.Rates {
			n.small[a] = append(n.small[a], buckets...)
		}
		for _, t := range p.Notes {
			n.addNote(t)
		}
	}
	for _, t := range s.OfTable {
		n.addCounted(t)
	}
	for a, buckets := range n.small {
		n.small[a] = n.series(buckets)
		n.traffic[a.Database] = append(n.traffic[a.Database], n.small[a]...)
	}
	for database, buckets := range n.traffic {
		n.traffic[database] = n.series(buckets)
	}
	for a, intervals := range n.small {
		// Deletes that shrink a table get no level merely by taking up most of a short history.
		n.levels[a] = n.level(intervals, n.shrinks(a))
	}
	n.measureLoad()
	return n
}

func (n *norm) addNote(t *Transaction) {
	if !isSmall(t) {
		n.addCounted(t)
		return
	}
	for _, e := range t.Effects {
		n.small[e.Activity] = append(n.small[e.Activity], t.bucket())
	}
}

func (n *norm) addCounted(t *Transaction) {
	if t.Standing != InEffect {
		return
	}
	for _, e := range t.Effects {
		n.counted[e.Activity] = append(n.counted[e.Activity], sized{t, e.size()})
	}
}

// shrinks reports whether an activity deletes from a table far more often than anything inserts.
func (n *norm) shrinks(a Activity) bool {
	return a.Verb == Delete && n.small[a.with(Insert)].total().Count < n.small[a].total().Count/shrinkFactor
}

func (n *norm) isSteady(a Activity) bool { return n.levels[a] > 0 }

// steady returns the activities that have a level, the highest first.
func (n *norm) steady() (list []Activity) {
	for a, level := range n.levels {
		if level > 0 {
			list = append(list, a)
		}
	}
	slices.SortFunc(list, func(a, b Activity) int { return cmp.Or(cmp.Compare(n.levels[b], n.levels[a]), compareActivities(a, b)) })
	return list
}

// measureLoad finds the intervals in which most of a database's three busiest insertions were above their levels. More
// users cause more of every activity, which is no departure.
//
// Those insertions are the database's gauges. An interval's load is the highest ratio of count to level that two gauges
// reach. For example, ratios of 1, 3 and 40 give a load of 3.
func (n *norm) measureLoad() {
	type cell struct {
		database string
		interval int64
	}
	factors := map[cell][]float64{}
	gauges := map[string]int{}
	for _, a := range n.steady() {
		level := n.levels[a]
		if a.Verb != Insert || level < 1 || gauges[a.Database] == maxGauges {
			continue
		}
		gauges[a.Database]++
		for _, b := range n.small[a] {
			c := cell{a.Database, n.interval(b)}
			factors[c] = append(factors[c], float64(b.Count)/level)
		}
	}
	for database := range gauges {
		n.load[database] = map[int64]float64{}
	}
	for c, list := range factors {
		if len(list) >= gaugeQuorum {
			slices.Sort(list)
			n.load[c.database][c.interval] = list[len(list)-gaugeQuorum]
		}
	}
}

// knows reports whether a database had enough traffic before a time for the absence of a shape to mean something.
func (n *norm) knows(database string, at time.Time) bool {
	var before Bucket
	for occasions, b := range n.traffic[database] {
		if b.Last.After(at) {
			break
		}
		before.add(b)
		if occasions >= knownIntervals && before.Count >= knownWrites && before.duration() >= knownAfter {
			return true
		}
	}
	return false
}

// departs reports whether any major effect of a counted transaction is not routine. Minor ones, such as the entry in a
// job's log, do not decide. Undos and undone transactions are never routine.
func (n *norm) departs(t *Transaction) bool {
	if t.Standing != InEffect {
		return true
	}
	major := int64(MassRows)
	if !t.has(Verb.isDDL) {
		major = min(major, t.rows()/int64(len(t.Effects)))
	}
	return t.hasEffect(func(e Effect) bool {
		minor := !e.Verb.isDDL() && e.Rows < major
		usuallySmall := e.Rows < similarity*MassRows && n.small[e.Activity].missingFrom(t) // as a purge of 90 rows
		return !minor && !usuallySmall && n.departuresLike(e).includes(t)
	})
}

// departuresLike returns the departing bursts among the counted transactions that have e's activity and at least about
// a quarter of its size. Regular deletes of 200 rows are thus no precedent for one of 50,000.
//
// A history shorter than ShortHistory proves nothing to be routine, so there the whole series departs if no part does.
func (n *norm) departuresLike(e Effect) series {
	rounded := math.Exp2(math.Floor(2*math.Log2(float64(max(e.size(), 1)))) / 2) // down to a power of sqrt(2), so that there are few classes
	class := sizeClass{e.Activity, int64(rounded / similarity)}
	if found, ok := n.judged[class]; ok {
		return found
	}
	var buckets []Bucket
	for _, t := range n.counted[e.Activity] {
		if t.size >= class.least {
			buckets = append(buckets, t.bucket())
		}
	}
	s := n.series(buckets)
	const wellCounted = MassRows / 2 // below this, many precedents were too small to be counted
	large := class.least >= wellCounted
	n.judged[class] = n.departures(n.bursts(s, n.level(s, true), n.load[e.Database]), n.since, precedentsNeeded(e.Verb, large))
	if len(n.judged[class]) == 0 && n.length() < ShortHistory {
		n.judged[class] = series{s.total()}
	}
	return n.judged[class]
}

// smallDepartures returns the runs of an activity. A burst is no run if it serves a queue, or if it lasts for steadyFor
// and does not shrink its table.
//
// Deletes that shrink a table throughout a very short history would pass for its level. They are returned as one run,
// and the level is reset.
func (n *norm) smallDepartures(a Activity) series {
	s := n.small[a]
	bursts := n.bursts(s, n.levels[a], n.load[a.Database])
	for i, b := range bursts {
		bursts[i].undone = slices.ContainsFunc(n.undone, func(u Bucket) bool { return u.overlaps(b.Bucket) })
	}
	found := n.departures(bursts, n.since, precedentsNeeded(a.Verb, false))
	if len(found) == 0 && n.shrinks(a) && n.length() < ShortHistory {
		n.levels[a] = 0
		return series{s.total()}
	}
	return slices.DeleteFunc(found, func(b Bucket) bool { return (!n.shrinks(a) && b.duration() >= steadyFor) || n.servesQueue(a, b) })
}

// servesQueue reports whether a burst only processes what was inserted, at once or after a backlog.
func (n *norm) servesQueue(a Activity, b Bucket) bool {
	s, inserts := n.small[a], n.small[a.with(Insert)]
	if a.Verb == Insert || len(inserts) == 0 {
		return false
	}
	// Deletes keep pace with the inserts of the same time.
	if ratio := float64(inserts.near(b, 0).Count) / float64(b.Count); a.Verb == Delete && 1/swing < ratio && ratio < swing {
		return true
	}
	// A backlog is what was inserted while the activity, which is otherwise steady, had stopped.
	i := slices.IndexFunc(s, func(o Bucket) bool { return o.Start == b.Start })
	if i < 1 || n.levels[a] == 0 || s[i-1].Distance(b) < n.width {
		return false
	}
	waiting := inserts.near(Bucket{First: s[i-1].Last, Last: b.Last}, 0).Count
	perInsert := float64(s.total().Count-b.Count) / float64(max(inserts.total().Count-waiting, 1))
	return float64(b.Count) < swing*perInsert*float64(waiting)
}

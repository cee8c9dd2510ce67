package episode

import (
	"fmt"
	"math"
	"slices"
	"time"
)

// This file generates the histories of TestDaysOfWork_Slow.

// shop is an application with its ordinary work.
type shop struct {
	*world
	rush time.Duration // when traffic is ten times higher, for a quarter of an hour
	now  time.Duration // of the next step
}

const shopTables = 20

func (w *shop) table() string { return fmt.Sprint("t", w.IntN(shopTables)) }

// begin starts a kind of work. Tables have few columns, so unrelated work often changes the same one.
func (w *shop) begin(label string) {
	const columns = 5
	w.label = label
	w.column = fmt.Sprint("c", w.IntN(columns))
}

func (w *shop) instant(within time.Duration) time.Duration {
	return time.Duration(w.Int64N(int64(within)))
}

// step commits the next statement of a script.
func (w *shop) step(gap time.Duration, effects ...Effect) {
	w.now += 1 + gap/2 + w.gap(gap/2)
	w.commit(w.now, effects...)
}

// activity is the traffic at a time, relative to noon on a working day.
func (w *shop) activity(at time.Duration) float64 {
	level := 0.55 - 0.45*math.Cos(2*math.Pi*float64(at)/float64(day))
	if at/day%7 >= 5 {
		level /= 2
	}
	if at >= w.rush && at < w.rush+15*minute {
		level *= 10
	}
	return level
}

// requests calls fn at the times of a Poisson process that follows the activity.
func (w *shop) requests(mean time.Duration, fn func(at time.Duration)) {
	for at := w.from; at < w.to; at += w.gap(mean / 10) {
		if 10*w.Float64() < w.activity(at) {
			fn(at)
		}
	}
}

// timer calls fn periodically, each time a little late.
func (w *shop) timer(period time.Duration, fn func()) {
	for at := w.instant(period); at < w.to; at += period {
		w.now = at + w.instant(period/200)
		fn()
	}
}

func newShop(seed uint64) *shop {
	w := &shop{world: newWorld(seed, 0)}
	w.from = w.instant(7 * day)
	w.to = w.from + 2*day + hour + w.instant(6*day)
	w.rush = w.to - w.instant(3*day)
	w.addRequests()
	w.addQueue()
	w.addPurges()
	w.addNightlyJobs()
	w.addMigrations()
	w.addIntendedLosses()
	return w
}

// addRequests adds shapes that occur from every few seconds to every few days.
func (w *shop) addRequests() {
	w.begin("request")
	login := []Effect{does(Update, "t0", 1), does(Insert, "sessions", 1)}
	w.requests(w.duration(10*second, minute), func(at time.Duration) { w.commit(at, login...) })
	w.requests(5*minute, func(at time.Duration) { w.commit(at, does(Delete, "sessions", 1)) })
	for range 40 {
		w.begin("request")
		var shape []Effect
		for _, table := range w.Perm(shopTables)[:1+w.IntN(3)] {
			shape = append(shape, does([]Verb{Insert, Insert, Update, Update, Delete}[w.IntN(5)], fmt.Sprint("t", table), w.between(1, 5)))
		}
		repeats := w.between(1, 4)
		w.requests(w.duration(minute, 3*day), func(at time.Duration) {
			w.every(20*ms, at, at+20*ms*time.Duration(w.between(1, repeats)), shape...)
		})
	}
	w.begin("large request")
	bulk := does(Verb(w.IntN(3)), w.table(), w.between(100, 2000))
	w.requests(w.duration(10*minute, 2*hour), func(at time.Duration) { w.commit(at, does(bulk.Verb, bulk.Object, w.about(bulk.Rows, 0.7))) })
}

// addQueue adds a queue whose workers are down once.
func (w *shop) addQueue() {
	w.begin("queue")
	down := w.to - w.instant(3*day)
	up := down + w.duration(10*minute, 3*hour)
	var free time.Duration
	w.requests(w.duration(10*second, 2*minute), func(at time.Duration) {
		w.commit(at, does(Insert, "jobs", 1))
		free = max(free, at) + w.gap(200*ms)
		if free > down {
			free = max(free, up)
		}
		w.commit(free, does(Update, "jobs", 1))
		w.commit(free+50*ms, does(Delete, "jobs", 1))
	})
}

// batches writes rows in transactions of a size.
func (w *shop) batches(gap time.Duration, e Effect, size int64) {
	for rows := e.Rows; rows > 0; rows -= size {
		w.step(gap, does(e.Verb, e.Object, min(rows, size)))
	}
}

func (w *shop) addPurges() {
	w.begin("purge")
	for _, table := range []string{"sessions", w.table()} {
		rows, size := w.between(50, 20_000), []int64{1000, math.MaxInt32}[w.IntN(2)]
		period := []time.Duration{5 * minute, 15 * minute, hour, hour, 6 * hour, day}[w.IntN(6)]
		w.timer(period, func() { // it deletes what was written a month ago
			w.batches(200*ms, does(Delete, table, w.about(int64(float64(rows)*w.activity(w.now+30*day)), 0.2)), size)
		})
	}
}

func (w *shop) addNightlyJobs() {
	w.begin("nightly update")
	mass := does(Update, w.table(), w.between(200, 100_000))
	w.timer(day, func() { w.step(second, does(Update, mass.Object, w.about(mass.Rows, 0.3)), does(Insert, "job_log", 1)) })

	w.begin("nightly loop")
	loop, gap := does(Verb(w.IntN(3)), w.table(), w.between(100, 2000)), w.duration(2*ms, second)
	w.timer(day, func() { w.batches(gap, does(loop.Verb, loop.Object, w.about(loop.Rows, 0.3)), 1) })

	w.begin("report")
	w.timer([]time.Duration{hour, day}[w.IntN(2)], func() {
		w.step(second, does(Truncate, "report", 5000))
		w.step(10*second, does(Insert, "report", w.about(5000, 0.1)))
	})

	w.begin("partition maintenance")
	w.timer(day, func() {
		w.step(100*ms, partition(Create, w.now/day+3), does(Alter, "events", 0))
		w.step(100*ms, partition(Drop, w.now/day-30), does(Alter, "events", 0))
	})
}

func partition(verb Verb, n time.Duration) Effect {
	return Effect{Activity{"shop", "events", verb}, fmt.Sprint("events_", int(n)), 100_000}
}

// addMigrations adds about two deployments a day that destroy nothing, and rebuilds of tables through scratch tables.
func (w *shop) addMigrations() {
	w.begin("migration")
	for w.now = w.from + w.gap(12*hour); w.now < w.to; w.now += w.gap(12 * hour) {
		for range w.between(1, 5) {
			fresh := fmt.Sprint("new", w.Int())
			record := does(Insert, "migrations", 1)
			switch w.IntN(5) {
			case 0:
				w.step(second, does(Alter, w.table(), 0), record)
			case 1:
				w.step(20*second, does(Alter, w.table(), 0), does(Create, fresh, 0))
				w.step(10*ms, record)
			case 2:
				w.step(second, does(Create, fresh, 0), does(Insert, fresh, w.between(1, 5000)), record)
			case 3: // a new feature
				w.step(second, does(Create, fresh, 0), record)
				w.every(w.duration(30*second, hour), w.now+minute, w.to, does(Verb(w.IntN(2)), fresh, 1))
			case 4:
				w.step(second, does(Create, fresh, 0))
				w.step(20*second, does(Insert, fresh, 100_000))
				w.step(second, does(Alter, w.table(), 0))
				w.step(second, does(Drop, fresh, 100_000))
			}
		}
	}
}

// addIntendedLosses adds about one backfill, drop or correction a day. They have the shapes of accidents.
func (w *shop) addIntendedLosses() {
	for w.now = w.from + w.gap(day); w.now < w.to; w.now += w.gap(day) {
		w.begin("intended")
		table := w.table()
		switch w.IntN(5) {
		case 0:
			w.step(second, does(Alter, table, 0), does(Insert, "migrations", 1))
			w.step(second, does(Update, table, w.between(100, 1e6)))
		case 1:
			w.batches(w.duration(50*ms, minute), does(Update, table, w.between(5000, 100_000)), 1000)
		case 2:
			w.batches(w.duration(ms, 300*ms), does(Update, table, w.between(100, 5000)), 1)
		case 3:
			w.step(second, does(Drop, table, w.between(1, 1e6)), does(Insert, "migrations", 1))
		case 4:
			w.step(second, does(Update+Verb(w.IntN(2)), table, w.between(10, 10_000)))
		}
	}
}

// addAccident adds one on the last day. After every third, somebody repairs its first loss by hand: in the same table
// and column, and between ten seconds and half an hour later.
func (w *shop) addAccident(kind string) {
	w.begin(accident)
	w.now = w.to - w.duration(hour, 23*hour)
	first := len(w.commits)
	accidentKinds[kind](w)
	if w.IntN(3) > 0 {
		return
	}
	steps := slices.Clone(w.commits[first:])
	loss := steps[0].effects[0]
	rows := max(1, loss.Rows*int64(len(steps)))
	w.label = "repair"
	w.now += w.duration(10*second, 30*minute)
	switch loss.Verb {
	case Update: // by one statement, or by the corrected job
		w.batches(20*ms, does(Update, loss.Object, rows), []int64{rows, loss.Rows}[w.IntN(2)])
	case Delete, Truncate:
		w.step(0, does(Insert, loss.Object, max(rows, w.between(1, 5000))))
	case Drop:
		w.step(0, does(Create, loss.Object, 0))
		w.step(10*second, does(Insert, loss.Object, loss.Rows))
	case Redefine:
		w.step(0, loss)
	case Create:
		w.step(0, does(Drop, loss.Object, 1000))
	}
}

// load restores a dump of some tables.
func (w *shop) load(prefix string) {
	for n := range shopTables {
		w.step(10*ms, does(Create, fmt.Sprint(prefix, n), 0))
	}
	for n := range shopTables {
		rows := w.between(5, 200_000)
		w.step(time.Duration(rows)*10*time.Microsecond, does(Insert, fmt.Sprint(prefix, n), rows))
	}
	for n := range shopTables {
		w.step(100*ms, does(Alter, fmt.Sprint(prefix, n), 0), does(Create, fmt.Sprint(prefix, n, "_pkey"), 0))
	}
}

// accidentKinds hit the tables of the ordinary work.
var accidentKinds = map[string]func(*shop){
	"update": func(w *shop) { w.step(0, does(Update, w.table(), w.between(100, 1e6))) },
	"cascade": func(w *shop) {
		w.step(0, does(Delete, w.table(), w.between(1, 500)), does(Delete, w.table(), w.between(100, 1e5)))
	},
	"truncate":       func(w *shop) { w.step(0, does(Truncate, w.table(), 0)) },
	"drop":           func(w *shop) { w.step(0, does(Drop, w.table(), w.between(1, 1e6))) },
	"drop partition": func(w *shop) { w.step(0, partition(Drop, w.now/day-1), does(Alter, "events", 0)) },
	"function":       func(w *shop) { w.step(0, does(Redefine, "pg_proc", 0), does(Insert, "migrations", 1)) },
	"batches": func(w *shop) {
		w.batches(w.duration(50*ms, minute), does(Delete, w.table(), w.between(5000, 40_000)), 1000)
	},
	"delete loop":  func(w *shop) { w.batches(w.duration(ms, 300*ms), does(Delete, w.table(), w.between(100, 5000)), 1) },
	"update loop":  func(w *shop) { w.batches(w.duration(ms, 300*ms), does(Update, w.table(), w.between(100, 5000)), 1) },
	"foreign dump": func(w *shop) { w.load("other") },
	"clean restore": func(w *shop) {
		for n := range shopTables {
			w.step(10*ms, does(Drop, fmt.Sprint("t", n), 5000))
		}
		w.load("t")
	},
	"schema push": func(w *shop) {
		for range w.between(1, 5) {
			table := w.table()
			w.step(50*ms, does(Redefine, table, 0))
			w.step(50*ms, does(Drop, table, 5000))
		}
	},
	"clean-up script": func(w *shop) {
		tables, gap := w.Perm(shopTables), w.duration(10*ms, second)
		for range w.between(20, 300) {
			w.step(gap, does(Delete, fmt.Sprint("t", tables[0]), w.about(60, 1)))
			w.step(gap, does(Delete, fmt.Sprint("t", tables[1]), w.about(150, 1)))
			w.step(gap, does(Delete, fmt.Sprint("t", tables[2]), 1))
		}
	},
}

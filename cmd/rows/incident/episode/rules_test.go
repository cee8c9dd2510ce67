package episode

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// bad adds a transaction of the accident.
func (w *world) bad(at time.Duration, effects ...Effect) {
	w.commits = append(w.commits, commit{at: at, effects: effects, label: accident})
}

// Each case adds to eight days of steady requests. Its accident must be exactly one candidate. Without an accident there
// must be none.
func TestRules(t *testing.T) {
	const end, noon = 8 * day, 7*day + 12*hour
	drop, mass := does(Drop, "invoices", 10), does(Update, "prices", 5000)
	for name, history := range map[string]func(w *world){
		"a weekly job": func(w *world) { w.every(7*day, 3*hour, end, mass) },
		"a nightly job after the clocks changed": func(w *world) {
			w.every(day, 3*hour, 7*day, mass)
			w.commit(7*day+2*hour, mass)
		},
		"the nightly job's shape at noon": func(w *world) {
			w.every(day, 3*hour, end, mass)
			w.bad(noon, mass)
		},
		"the nightly job's shape soon after it": func(w *world) {
			w.every(day, 3*hour, end, mass)
			w.bad(7*day+3*hour+12*minute, mass)
		},
		"a purge of far more rows than usual": func(w *world) {
			w.every(hour, 0, noon, does(Delete, "sessions", 120))
			w.bad(noon, does(Delete, "sessions", 5000))
		},
		"a purge in the same second": func(w *world) {
			w.every(hour, 0, end, does(Delete, "sessions", 50_000))
			w.bad(noon-ms, drop)
		},
		"a purge that is usually too small for a note": func(w *world) {
			w.every(hour, 0, noon, does(Delete, "tokens", 90))
			w.commit(noon, does(Delete, "tokens", 110))
		},
		"a first purge after a replaced function": func(w *world) {
			w.bad(noon, does(Redefine, "pg_proc", 0))
			w.commit(noon+hour, does(Delete, "sessions", 120))
		},
		"a function that is replaced after others were": func(w *world) {
			w.every(29*hour, 5*hour, 6*day, does(Redefine, "pg_proc", 0))
			w.bad(noon, does(Redefine, "pg_proc", 0))
		},
		"a safety copy before, and the application's error log after": func(w *world) {
			w.commit(noon-5*second, does(Create, "copy", 0), does(Insert, "copy", 5000))
			w.bad(noon, mass)
			w.every(second, noon+second, noon+20*second, does(Insert, "errors", 1))
		},
		"a batch a minute": func(w *world) {
			for n := range time.Duration(40) {
				w.bad(noon+n*minute, does(Delete, "orders", 500))
			}
		},
		"a job whose steps have very different sizes": func(w *world) {
			for n := range int64(30) {
				share := (n+1)*7%30 + 1
				w.bad(noon+time.Duration(n)*25*second, does(Update, "log", 4000/share/share))
			}
		},
		"a loop whose trigger updates a table that others update too": func(w *world) {
			for n := range time.Duration(150) {
				w.bad(noon+n*10*ms, does(Delete, "items", 1), does(Update, "carts", 1))
			}
			w.every(70*ms, noon+ms, noon+1500*ms, does(Update, "carts", 1))
		},
		"a loop over three tables": func(w *world) {
			for n := range time.Duration(120) {
				w.bad(noon+n*200*ms, does(Update, []string{"a", "b", "c"}[n%3], 1))
			}
		},
		"a job that is cleared and started again": func(w *world) {
			w.every(minute, noon-2*hour, noon, does(Update, "prices", 100))
			w.bad(noon, mass)
			w.every(minute, noon+minute, noon+5*minute, does(Update, "prices", 100))
		},
		"page views that begin after it": func(w *world) {
			w.bad(noon, does(Update, "prices", 200))
			w.every(50*ms, noon+ms, noon+3*second, does(Update, "prices", 1))
		},
		"a repair by hand": func(w *world) {
			w.bad(noon, mass)
			w.commit(noon+second, mass)
		},
		"a loop and the loop that repairs it": func(w *world) {
			w.every(10*ms, noon+minute, noon+minute+2*second, does(Update, "prices", 1))
			w.label = accident
			w.every(10*ms, noon, noon+2*second, does(Update, "prices", 1))
		},
		"an intended update just before a drop": func(w *world) {
			w.commit(noon-second, mass)
			w.bad(noon, drop)
		},
		"a migration that converts a column": func(w *world) {
			w.bad(noon, does(DropMinor, "prices", 0))
			w.bad(noon+second, mass)
			w.bad(noon+2*second, does(Drop, "prices", 5000))
		},
		"a loop right after a new column": func(w *world) {
			w.commit(noon, does(Alter, "prices", 0))
			w.label = accident
			w.every(50*ms, noon+second, noon+4*second, does(Update, "prices", 1))
		},
		"a loop in which a few batches are small": func(w *world) {
			for n := range time.Duration(40) {
				w.bad(noon+n*second, does(Delete, "items", []int64{150, 200, 60}[n%3]))
				w.bad(noon+n*second+ms, does(Delete, "orders", 1))
			}
		},
		"a truncation and its test load": func(w *world) {
			w.bad(noon, does(Truncate, "prices", 5000), does(Truncate, "units", 20))
			w.bad(noon+second, does(Insert, "prices", 600))
			w.bad(noon+2*second, does(Insert, "units", 3))
		},
		"a test load that resembles routine": func(w *world) {
			w.every(10*minute, 7*minute, end, does(Insert, "prices", 600))
			w.commit(noon, does(Truncate, "prices", 5000))
			w.bad(noon+second, does(Insert, "prices", 600))
		},
		"a test load row by row": func(w *world) {
			w.commit(noon+minute, does(Truncate, "sessions", 5000))
			w.label = accident
			w.every(ms, noon+minute+ms, noon+minute+600*ms, does(Insert, "sessions", 1))
		},
		"a bulk edit of 60 records": func(w *world) {
			edit := []Effect{does(Update, "tickets", 1), does(Insert, "journals", 1)}
			w.every(minute, 30*second, end, edit...)
			w.label = accident
			w.every(50*ms, noon, noon+3*second, edit...)
		},
		"a small table that is edited all day": func(w *world) {
			w.every(minute, 30*second, end, does(Update, "plans", 1))
			w.bad(noon, does(Update, "plans", 7))
		},
		"a small table, row by row": func(w *world) {
			w.label = accident
			w.every(second, noon, noon+8*second, does(Update, "plans", 1))
		},
		"half of a small table":                  func(w *world) { w.commit(noon, does(Update, "plans", 6)) },
		"a small table that is refreshed daily":  func(w *world) { w.every(day, hour, end, does(Update, "plans", 12)) },
		"a small table that is refreshed hourly": func(w *world) { w.every(hour, 0, end, does(Update, "plans", 12)) },
		"a mass update after two unrelated ones": func(w *world) {
			w.commit(noon-7*hour, does(Update, "prices", 500))
			w.commit(noon-2*hour, does(Update, "prices", 500))
			w.bad(noon, does(Update, "prices", 1500))
		},
		"a definition at the hour of one of many deployments": func(w *world) {
			w.every(29*hour, 12*hour, 6*day, does(Redefine, "pg_proc", 0))
			w.bad(noon, does(Redefine, "pg_proc", 0))
		},
		"safety copies afterwards": func(w *world) {
			w.bad(noon, does(Update, "prices", 500))
			w.commit(noon+10*minute, does(Create, "a", 0), does(Insert, "a", 500))
			w.commit(noon+10*minute+second, does(Create, "b", 0), does(Insert, "b", 500))
		},
		"an import afterwards": func(w *world) {
			w.bad(noon, mass)
			w.commit(noon+20*second, does(Insert, "orders", 150))
		},
		"a faulty daily job whose first run was undone": func(w *world) {
			w.label = undone
			w.every(ms, noon-day, noon-day+200*ms, does(Delete, "users", 1))
			w.label = accident
			w.every(ms, noon, noon+200*ms, does(Delete, "users", 1))
		},
		"a rush of requests during a loop": func(w *world) {
			for _, e := range []Effect{does(Insert, "jobs", 1), does(Insert, "orders", 1), does(Delete, "jobs", 1)} {
				w.every(minute, 5*second, end, e)
				w.every(20*ms, noon+ms, noon+500*ms, e)
			}
			for n := range time.Duration(25) {
				w.bad(noon+n*20*ms, does(Delete, "stock", 200))
			}
		},
		"a request that writes the table of a job's trigger": func(w *world) {
			w.every(hour, second+ms, end, does(Update, "teams", 1))
			w.label = accident
			w.every(10*ms, noon, noon+2*second, does(Delete, "users", 1), does(Update, "teams", 1))
		},
		"maintenance in a database without history": func(w *world) {
			w.bad(noon, Effect{Activity{"new", "t", Truncate}, "t", 0})
			w.commit(noon+second, Effect{Activity{"new", "t", Alter}, "t", 0})
		},
		"a short loop of deletes in a database without history": func(w *world) {
			w.every(second, noon-minute, noon+minute, Effect{Activity{"new", "t", Insert}, "t", 1})
			w.label = accident
			w.every(ms, noon, noon+40*ms, Effect{Activity{"new", "u", Delete}, "u", 1})
		},
		"another database": func(w *world) {
			w.bad(noon, drop)
			w.commit(noon+ms, Effect{Activity{"other", "t", Update}, "t", 200})
		},
		"a new feature": func(w *world) { w.every(second, end-hour, end, does(Update, "carts", 1)) },
	} {
		w := newWorld(0, end)
		w.every(2*minute, 0, end, does(Insert, "sessions", 1))
		w.every(5*minute, second, end, does(Delete, "sessions", 1))
		w.sizes = map[string]int64{"plans": 12}
		history(w)
		candidates := w.search(t)
		if c := w.choose(candidates); !c.exact() || len(c.chosen) != min(1, len(candidates)) {
			t.Errorf("%s: %d candidates; %s", name, len(candidates), c)
		}
	}
}

// No candidate is left out, and a plain count of rows orders them.
func TestLargestLossIsFirst(t *testing.T) {
	w := newWorld(0, day)
	w.commit(hour, does(Truncate, "a", 700), does(Drop, "a", 700), does(Delete, "b", 5))
	w.commit(2*hour, does(Update, "c", 704))
	for n := range time.Duration(30) {
		w.commit(3*hour+n*minute, does(Drop, fmt.Sprint("empty", n), 0))
	}
	var lost []int64
	for _, e := range w.search(t) {
		lost = append(lost, e.Lost)
	}
	if !slices.Equal(lost, append([]int64{705, 704}, make([]int64, 30)...)) {
		t.Errorf("the losses are %v", lost)
	}
}

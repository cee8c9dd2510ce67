package episode

import (
	"testing"
	"time"
)

// bad adds a transaction of the accident.
func (w *world) bad(at time.Duration, effects ...Effect) {
	w.commits = append(w.commits, commit{at, effects, accident})
}

// Each case adds to eight days of steady requests. The suggestion must be exactly its accident, or nothing.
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
		"short loops over three tables": func(w *world) {
			for n := range time.Duration(120) {
				w.bad(noon+n*200*ms, does(Update, []string{"a", "b", "c"}[n/40], 1))
			}
		},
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
		"another database": func(w *world) {
			w.bad(noon, drop)
			w.commit(noon+ms, Effect{Activity{"other", "t", Update}, "t", 200})
		},
		"a new feature": func(w *world) { w.every(second, end-hour, end, does(Update, "carts", 1)) },
	} {
		w := newWorld(0, end)
		w.every(2*minute, 0, end, does(Insert, "sessions", 1))
		w.every(5*minute, second, end, does(Delete, "sessions", 1))
		history(w)
		if v := w.search(t); !v.exact() {
			t.Errorf("%s: found %d, missed %d, good work %d", name, v.found, v.missed, v.good[""])
		}
	}
}

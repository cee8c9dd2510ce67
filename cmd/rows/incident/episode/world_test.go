package episode

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"everpage/wal/pg"
)

const ms, second, minute, hour = time.Millisecond, time.Second, time.Minute, time.Hour

var origin = time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC) // a Monday

// world is a generated history, and a History that records it as nodes do.
type world struct {
	*rand.Rand
	from, to time.Duration // since origin
	commits  []commit
	label    string // of the commits that are being added
	unread   time.Duration
}

type commit struct {
	at      time.Duration
	effects []Effect
	label   string
}

const accident, undone = "accident", "undone"

func newWorld(seed uint64, length time.Duration) *world {
	return &world{Rand: rand.New(rand.NewPCG(seed, 0)), to: length}
}

func does(verb Verb, table string, rows int64) Effect {
	return Effect{Activity{"shop", table, verb}, table, rows}
}

func (w *world) commit(at time.Duration, effects ...Effect) {
	if w.from <= at && at <= w.to {
		w.commits = append(w.commits, commit{at, effects, w.label})
	}
}

func (w *world) every(gap, from, to time.Duration, effects ...Effect) {
	for at := from; at < to; at += gap {
		w.commit(at, effects...)
	}
}

// between returns a number whose logarithm is uniform.
func (w *world) between(low, high int64) int64 {
	return int64(float64(low) * math.Pow(float64(high+1)/float64(low), w.Float64()))
}

func (w *world) duration(low, high time.Duration) time.Duration {
	return time.Duration(w.between(int64(low), int64(high)))
}

func (w *world) gap(mean time.Duration) time.Duration {
	return time.Duration(w.ExpFloat64() * float64(mean))
}

// about varies a size by a lognormal factor.
func (w *world) about(n int64, sigma float64) int64 {
	return max(1, int64(float64(n)*math.Exp(w.NormFloat64()*sigma)))
}

// transaction returns commit n, which occupies the LSNs from n to n+1.
func (w *world) transaction(n int) Transaction {
	c := w.commits[n]
	return Transaction{XID: uint32(n), First: pg.LSN(n), Start: pg.LSN(n), End: pg.LSN(n + 1), Time: origin.Add(c.at), Effects: c.effects}
}

func (w *world) position(at time.Duration) int {
	n, _ := slices.BinarySearchFunc(w.commits, at, func(c commit, at time.Duration) int { return int(c.at - at) })
	return n
}

func (w *world) Previous(context.Context) (*Period, error) {
	if w.unread <= w.from {
		return nil, nil
	}
	from := max(w.from, w.unread-day)
	p := &Period{From: origin.Add(from), Rates: map[Activity][]Bucket{}, Width: (w.unread-from)/Intervals + 1}
	end := w.position(w.unread)
	for n := w.position(from); n < end; n++ {
		t := w.transaction(n)
		if w.commits[n].label == undone {
			p.Undone = append(p.Undone, t.bucket())
		}
		if !isSmall(&t) {
			p.Notes = append(p.Notes, new(t))
			continue
		}
		for _, e := range t.Effects {
			list := p.Rates[e.Activity]
			if last := len(list) - 1; last >= 0 && list[last].First.Sub(p.From)/p.Width == t.Time.Sub(p.From)/p.Width {
				list[last].add(t.bucket())
			} else {
				p.Rates[e.Activity] = append(list, t.bucket())
			}
		}
	}
	w.unread = from
	return p, nil
}

func (w *world) Commits(_ context.Context, after, until pg.LSN, fn func(Transaction) bool) error {
	for n := after; n < until; n++ {
		t := w.transaction(int(n))
		t.Effects = slices.DeleteFunc(slices.Clone(t.Effects), func(e Effect) bool { return e.Verb.isDDL() })
		for i := range t.Effects {
			t.Effects[i].Rows = 1
		}
		if !fn(t) {
			break
		}
	}
	return nil
}

// verdict compares the suggestion for the last day with the accident.
type verdict struct {
	suggested     *Episode
	found, missed int            // of the accident's transactions
	good          map[string]int // the other members, by label
}

func (v verdict) exact() bool { return v.missed == 0 && len(v.good) == 0 }

func (v verdict) hasCaveat() bool {
	e := v.suggested
	return e != nil && (e.Estimated || !e.Known || len(e.LeftOut) > 0)
}

func (w *world) search(t *testing.T) verdict {
	slices.SortFunc(w.commits, func(a, b commit) int { return int(a.at - b.at) })
	w.unread = w.to + 1
	from := max(w.from, w.unread-day)
	span := Bucket{Start: pg.LSN(w.position(from)), End: pg.LSN(len(w.commits)), First: origin.Add(from), Last: origin.Add(w.to)}
	search := Search{History: w, Span: span, IsRecord: func(family string) bool { return family == "migrations" }}
	result, err := search.Find(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	v := verdict{good: map[string]int{}}
	for _, c := range w.commits {
		if c.label == accident {
			v.missed++
		}
	}
	if len(result.Episodes) == 0 {
		return v
	}
	v.suggested = result.Episodes[0]
	for _, m := range v.suggested.Members {
		if label := w.commits[m.XID].label; label == accident {
			v.found++
			v.missed--
		} else {
			v.good[label]++
		}
	}
	return v
}

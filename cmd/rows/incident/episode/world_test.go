package episode

import (
	"context"
	"fmt"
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
	column   string // that their updates change
	unread   time.Duration
	sizes    map[string]int64 // the rows of the small tables
	examined int              // the writes that RowVersions has read
	named    string           // the table in which the user saw damage
}

type commit struct {
	at      time.Duration
	effects []Effect
	label   string
	column  string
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
		w.commits = append(w.commits, commit{at, effects, w.label, w.column})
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

// neighbor returns commit n as a Neighborhood lists it.
func (w *world) neighbor(n int) *Transaction {
	t := w.transaction(n)
	if t.has(Verb.isDDL) {
		t.Effects = nil
	}
	return &t
}

func (w *world) Next(_ context.Context, from *Transaction, d Direction) (next []*Transaction, _ error) {
	for n := int(from.XID) + int(d); n >= 0 && n < len(w.commits) && len(next) < 256; n += int(d) {
		next = append(next, w.neighbor(n))
	}
	return next, nil
}

func (w *world) Examine(_ context.Context, commits []*Transaction) ([]Detail, error) {
	details := make([]Detail, len(commits))
	for i, t := range commits {
		c := w.commits[t.XID]
		for _, e := range c.effects {
			if e.Verb.harms() {
				details[i].Modified += e.Rows
			}
			if e.Verb == Update {
				details[i].Columns = append(details[i].Columns, Column{e.Family, c.column})
			}
		}
	}
	return details, nil
}

// TableRows returns the size that the DDL at an LSN was generated with.
func (w *world) TableRows(_ context.Context, object string, at pg.LSN) (int64, error) {
	effects := w.commits[at].effects
	return effects[slices.IndexFunc(effects, func(e Effect) bool { return e.Object == object })].Rows, nil
}

// RowVersions lets the updates of a small table go through its rows in turn.
func (w *world) RowVersions(_ context.Context, family string, from, until pg.LSN) ([]RowVersion, error) {
	all := slices.Repeat([]RowVersion{{Died: Never}}, int(w.sizes[family]))
	oldest := 0
	for n := from; n < until && len(all) > 0; n++ {
		for _, e := range w.commits[n].effects {
			if e.Family != family || e.Verb != Update {
				continue
			}
			w.examined++
			for range e.Rows {
				all[oldest].Died = n + 1
				all = append(all, RowVersion{Born: n + 1, Died: Never})
				oldest++
			}
		}
	}
	return all, nil
}

// search returns the candidates of the last day.
func (w *world) search(t *testing.T) []*Episode { return w.find(t).Episodes }

func (w *world) find(t *testing.T) *Result {
	slices.SortFunc(w.commits, func(a, b commit) int { return int(a.at - b.at) })
	w.unread = w.to + 1
	from := max(w.from, w.unread-day)
	span := Bucket{Start: pg.LSN(w.position(from)), End: pg.LSN(len(w.commits)), First: origin.Add(from), Last: origin.Add(w.to)}
	search := Search{History: w, Span: span, IsRecord: func(family string) bool { return family == "migrations" }}
	for n := int(span.Start); n < len(w.commits) && w.named != ""; n++ {
		if c := w.transaction(n); isSmall(&c) && c.Effects[0].Family == w.named {
			search.OfTable = append(search.OfTable, &c)
		}
	}
	if w.named != "" {
		search.Wanted = func(t *Transaction) bool { return t.hasEffect(func(e Effect) bool { return e.Family == w.named }) }
		search.OnlyWanted = true
	}
	result, err := search.Find(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return result
}

// choice is the candidates that have a part of the accident, compared with that.
type choice struct {
	chosen        []*Episode
	found, missed int            // of the accident's transactions
	good          map[string]int // the other members, by label
}

func (c choice) exact() bool { return c.missed == 0 && len(c.good) == 0 }

func (c choice) String() string {
	return fmt.Sprintf("found %d in %d candidates, missed %d, good work %v", c.found, len(c.chosen), c.missed, c.good)
}

// accident returns the IDs of its transactions.
func (w *world) accident() (xids []pg.TransactionID) {
	for n, c := range w.commits {
		if c.label == accident {
			xids = append(xids, uint32(n))
		}
	}
	return xids
}

func (w *world) choose(candidates []*Episode) choice {
	c := choice{good: map[string]int{}}
	isBad := func(t *Transaction) bool { return w.commits[t.XID].label == accident }
	for _, e := range candidates {
		if !slices.ContainsFunc(e.Members, isBad) {
			continue
		}
		c.chosen = append(c.chosen, e)
		for _, m := range e.Members {
			if isBad(m) {
				c.found++
			} else {
				c.good[w.commits[m.XID].label]++
			}
		}
	}
	c.missed = len(w.accident()) - c.found
	return c
}

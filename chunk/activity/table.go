package activity

import (
	"everpage/wal"
	"everpage/wal/pg"
)

// Series has an amount for each step of a table.
type Series []Count

// Table aggregates minutes into steps of equal length. It is filled in up to three passes, each from the newest minute
// to the oldest: Kinds followed by End, Rank followed by Choose, and Relations.
type Table struct {
	From, Step int64 // minutes; steps begin at multiples of their length
	Steps      int
	Unknown    []uint32 // number of uncounted minutes in each step

	ByKind     map[wal.Rmgr]Series
	ByRelation map[pg.RelFileLocator]Series
	Rest       Series // of relations that are not in ByRelation

	end   int64  // the last minute
	known int64  // gaps from this minute on are recorded in Unknown
	from  pg.LSN // start of the oldest minute seen; 0 if none
	rank  map[pg.RelFileLocator]Count
}

// lengths are the possible step lengths, in minutes.
var lengths = []int64{1, 2, 5, 10, 15, 30, 60, 2 * 60, 3 * 60, 6 * 60, 12 * 60, 24 * 60, 7 * 24 * 60}

// NewTable returns an empty table for the minutes [from, to], with no more than most steps plus a partial one.
func NewTable(from, to int64, most int) *Table {
	t := &Table{end: to, known: to + 1, ByKind: map[wal.Rmgr]Series{}, ByRelation: map[pg.RelFileLocator]Series{}, rank: map[pg.RelFileLocator]Count{}}
	for i := 0; ; i++ {
		if i < len(lengths) {
			t.Step = lengths[i]
		} else {
			t.Step *= 2
		}
		t.From = from - (from%t.Step+t.Step)%t.Step
		if n := (to-t.From)/t.Step + 1; n <= int64(most)+1 {
			t.Steps = int(n)
			break
		}
	}
	t.Unknown, t.Rest = make([]uint32, t.Steps), make(Series, t.Steps)
	return t
}

// step returns the step that contains a minute. ok is false outside the table.
func (t *Table) step(number int64) (i int64, ok bool) {
	return (number - t.From) / t.Step, number >= t.From && number <= t.end
}

// Before reports whether a minute precedes the table, in which case the pass can stop.
func (t *Table) Before(m *Minute) bool { return m.Number < t.From }

// missing records that the minutes [from, to) were not counted.
func (t *Table) missing(from, to int64) {
	for n := max(from, t.From); n < min(to, t.end+1); n++ {
		t.Unknown[(n-t.From)/t.Step]++
	}
}

// Kinds adds a minute's counts by resource manager. A gap between the LSN ranges of two minutes is recorded in Unknown.
func (t *Table) Kinds(m *Minute) {
	if !m.Whole {
		t.missing(m.Number, m.Number+1)
	}
	if t.from != 0 && m.To < t.from {
		t.missing(min(m.Number+1, t.known-1), t.known) // at least one minute is incomplete
	}
	if m.Number != 0 {
		t.known = min(t.known, m.Number)
	}
	t.from = m.From
	i, ok := t.step(m.Number)
	for _, k := range m.Kinds {
		if ok && m.Whole {
			add(t.ByKind, k.Rmgr, t.Steps, i, k.Count)
		}
	}
}

// End finishes the Kinds pass. whole means that the pass reached a minute before the table. Otherwise all minutes
// before the oldest one seen are unknown.
func (t *Table) End(whole bool) {
	if !whole {
		t.missing(t.From, t.known)
	}
}

// Rank adds a minute to the totals by which Choose ranks relations.
func (t *Table) Rank(m *Minute) {
	if _, ok := t.step(m.Number); !ok {
		return
	}
	for _, r := range m.Relations {
		c := t.rank[r.RelFileLocator]
		c.Add(r.Count)
		t.rank[r.RelFileLocator] = c
	}
}

// Choose finishes the Rank pass, and selects the n busiest relations for ByRelation.
func (t *Table) Choose(n int) {
	list := make([]Relation, 0, len(t.rank))
	for rel, c := range t.rank {
		list = append(list, Relation{rel, c})
	}
	SortBusiest(list)
	for _, r := range list[:min(n, len(list))] {
		t.ByRelation[r.RelFileLocator] = make(Series, t.Steps)
	}
}

// Relations adds a minute's counts to ByRelation and Rest.
func (t *Table) Relations(m *Minute) {
	i, ok := t.step(m.Number)
	if !ok {
		return
	}
	t.Rest[i].Add(m.Rest)
	for _, r := range m.Relations {
		if s := t.ByRelation[r.RelFileLocator]; s != nil {
			s[i].Add(r.Count)
		} else {
			t.Rest[i].Add(r.Count)
		}
	}
}

func add[K comparable](to map[K]Series, key K, steps int, i int64, c Count) {
	s := to[key]
	if s == nil {
		s = make(Series, steps)
		to[key] = s
	}
	s[i].Add(c)
}

// Busiest returns the relations in ByRelation, busiest first.
func (t *Table) Busiest() []pg.RelFileLocator {
	list := make([]Relation, 0, len(t.ByRelation))
	for rel := range t.ByRelation {
		list = append(list, Relation{rel, t.rank[rel]})
	}
	SortBusiest(list)
	out := make([]pg.RelFileLocator, len(list))
	for i, r := range list {
		out[i] = r.RelFileLocator
	}
	return out
}

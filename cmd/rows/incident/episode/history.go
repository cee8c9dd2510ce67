// Package episode separates accidents from ordinary work. It sees only the shapes of transactions: their tables, their
// kinds of write and their rough sizes. See docs/internals/incidents.md.
//
// Each activity of each size is a series in time. What is steady in a series is routine, and so is a burst that recurs
// (routine.go). The transactions of the other bursts depart from routine (search.go, small.go). Departures that are close
// together in one database form an episode (group.go), and episodes rank by what they destroyed (episode.go).
package episode

import (
	"cmp"
	"context"
	"slices"
	"time"

	"everpage/wal/pg"
)

// MassRows is the number of rows from which nodes count a transaction's rows, and from which a change is a mass change.
const MassRows = 100

// Verb is what a transaction did to an object.
type Verb uint8

// The verbs. Those from Create on are DDL, in ascending order of harm.
const (
	Insert Verb = iota
	Update
	Delete
	Create
	Alter     // without loss, as by adding a column
	DropMinor // of an index or a constraint
	Redefine  // it may have replaced a definition, or it dropped an object that has no rows
	Retype    // of a column, with a rewrite
	Truncate
	Drop // of a table or a column
	DropDatabase
)

func (v Verb) isDDL() bool { return v >= Create }

func (v Verb) harms() bool { return v != Insert && v != Create && v != Alter }

// Activity is one kind of write to a family of objects, such as the partitions of a table.
type Activity struct {
	Database, Family string
	Verb             Verb
}

func (a Activity) with(v Verb) Activity { return Activity{a.Database, a.Family, v} }

func compareActivities(a, b Activity) int {
	return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.Family, b.Family), cmp.Compare(a.Verb, b.Verb))
}

// Effect is a part of a transaction's shape.
type Effect struct {
	Activity
	Object string // the member of the family; for an unnamed object, its catalog
	Rows   int64  // 1 if they were not counted; for DDL, the planner's estimate of the table's rows
}

// Standing relates a transaction to the undos.
type Standing uint8

// The values of Standing. Only transactions in effect are evidence of routine.
const (
	InEffect Standing = iota
	Undone
	Undo
)

// Transaction is a commit with its shape.
type Transaction struct {
	XID        pg.TransactionID
	Standing   Standing
	First      pg.LSN // of its first write
	Start, End pg.LSN // of its commit record
	Time       time.Time
	Effects    []Effect
}

func compareCommits(a, b *Transaction) int { return cmp.Compare(a.End, b.End) }

func (t *Transaction) database() (name string) {
	for _, e := range t.Effects {
		name = cmp.Or(name, e.Database)
	}
	return name
}

func (t *Transaction) has(test func(Verb) bool) bool {
	return slices.ContainsFunc(t.Effects, func(e Effect) bool { return test(e.Verb) })
}

func (t *Transaction) rows() (n int64) {
	for _, e := range t.Effects {
		if !e.Verb.isDDL() {
			n += e.Rows
		}
	}
	return n
}

func (t *Transaction) bucket() Bucket { return Bucket{1, t.Start, t.End, t.Time, t.Time} }

// Bucket counts successive transactions.
type Bucket struct {
	Count       int64
	Start, End  pg.LSN    // the start of the first commit record, and the end of the last
	First, Last time.Time // the times of these two
}

func (b *Bucket) add(o Bucket) {
	if b.Count == 0 || o.Start < b.Start {
		b.Start, b.First = o.Start, o.First
	}
	if o.End > b.End {
		b.End, b.Last = o.End, o.Last
	}
	b.Count += o.Count
}

// Distance returns the time between two buckets, which is zero if they overlap.
func (b Bucket) Distance(o Bucket) time.Duration {
	return max(o.First.Sub(b.Last), b.First.Sub(o.Last), 0)
}

func (b Bucket) duration() time.Duration { return b.Last.Sub(b.First) }

func (b Bucket) includes(t *Transaction) bool { return b.Start < t.End && t.End <= b.End }

// Period is what nodes have recorded of a part of the history.
type Period struct {
	From   time.Time
	Notes  []*Transaction        // those whose rows are counted
	Rates  map[Activity][]Bucket // the others
	Width  time.Duration         // of the buckets
	Undone []Bucket              // the extents of the jobs that its undos reverted
}

// History is the past of one lineage.
type History interface {
	// Previous returns the period before those that it has returned, or nil. The first one includes the searched span.
	Previous(ctx context.Context) (*Period, error)
	// Commits calls fn for the commits that end in (after, until], in order, until it returns false. It counts no rows.
	Commits(ctx context.Context, after, until pg.LSN, fn func(Transaction) bool) error
}

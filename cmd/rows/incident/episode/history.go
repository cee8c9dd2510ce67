package episode

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file defines the input of a search: transactions reduced to their shapes, counts of transactions over time, and
// the History through which the caller supplies both.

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

// String returns the words that precede the name of an object, such as "delete from".
func (v Verb) String() string {
	if v.isDDL() {
		return "DDL on"
	}
	return [...]string{Insert: "insert into", Update: "update", Delete: "delete from"}[v]
}

func (v Verb) isDDL() bool { return v >= Create }

// harms reports whether the verb may destroy data or a definition.
func (v Verb) harms() bool { return v != Insert && v != Create && v != Alter }

func (v Verb) leavesEmpty() bool { return v == Create || v == Truncate }

// Activity is one kind of write to a family of objects, such as the partitions of a table.
type Activity struct {
	Database, Family string
	Verb             Verb
}

func (a Activity) with(v Verb) Activity { return Activity{a.Database, a.Family, v} }

func compareActivities(a, b Activity) int {
	return cmp.Or(cmp.Compare(a.Database, b.Database), cmp.Compare(a.Family, b.Family), cmp.Compare(a.Verb, b.Verb))
}

// Effect is what a transaction did to one object. A transaction's effects are its shape.
type Effect struct {
	Activity
	Object string // the member of the family; for an unnamed object, its catalog
	Rows   int64  // 1 if they were not counted; for DDL, the planner's estimate of the table's rows
}

// Standing relates a transaction to the undos.
type Standing uint8

// The values of Standing. Only transactions in effect are evidence of routine.
const (
	InEffect Standing = iota // no undo has reverted all of it
	Undone                   // an undo has reverted it
	Undo                     // it is itself an undo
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

// database returns the first database that an effect names, or "" if there is none.
func (t *Transaction) database() (name string) {
	for _, e := range t.Effects {
		name = cmp.Or(name, e.Database)
	}
	return name
}

func (t *Transaction) hasEffect(test func(Effect) bool) bool {
	return slices.ContainsFunc(t.Effects, test)
}

func (t *Transaction) has(test func(Verb) bool) bool {
	return t.hasEffect(func(e Effect) bool { return test(e.Verb) })
}

func (t *Transaction) does(a Activity) bool {
	return t.hasEffect(func(e Effect) bool { return e.Activity == a })
}

// covers reports whether t has all activities of o.
func (t *Transaction) covers(o *Transaction) bool {
	return !o.hasEffect(func(e Effect) bool { return !t.does(e.Activity) })
}

func (t *Transaction) onlyInserts() bool { return !t.has(func(v Verb) bool { return v != Insert }) }

func (t *Transaction) rowsOf(verb Verb) (n int64) {
	for _, e := range t.Effects {
		if e.Verb == verb {
			n += e.Rows
		}
	}
	return n
}

func (t *Transaction) rows() int64 { return t.rowsOf(Insert) + t.rowsOf(Update) + t.rowsOf(Delete) }

func (t *Transaction) bucket() Bucket { return Bucket{1, t.Start, t.End, t.Time, t.Time} }

// Bucket summarizes some transactions by their number and their extent in the WAL and in time.
type Bucket struct {
	Count       int64
	Start, End  pg.LSN    // the start of the first commit record, and the end of the last
	First, Last time.Time // the times of these two
}

// add extends b by the transactions of o, which must not be empty.
func (b *Bucket) add(o Bucket) {
	if b.Count == 0 || o.Start < b.Start {
		b.Start, b.First = o.Start, o.First
	}
	if o.End > b.End {
		b.End, b.Last = o.End, o.Last
	}
	b.Count += o.Count
}

func extentOf(list []*Transaction) (b Bucket) {
	for _, t := range list {
		b.add(t.bucket())
	}
	return b
}

// Distance returns the time between two buckets, which is zero if they overlap.
func (b Bucket) Distance(o Bucket) time.Duration {
	return max(o.First.Sub(b.Last), b.First.Sub(o.Last), 0)
}

func (b Bucket) duration() time.Duration { return b.Last.Sub(b.First) }

func (b Bucket) overlaps(o Bucket) bool { return b.Start < o.End && o.Start < b.End }

// includes reports whether t committed within the bucket's extent, whether or not the bucket counts it.
func (b Bucket) includes(t *Transaction) bool { return b.Start < t.End && t.End <= b.End }

// Period is what nodes have recorded of a part of the history.
type Period struct {
	From   time.Time
	Notes  []*Transaction        // those whose rows are counted
	Rates  map[Activity][]Bucket // the others
	Width  time.Duration         // of the buckets
	Undone []Bucket              // the extents of the jobs that its undos reverted
}

// RowVersion is the life of a heap tuple within a range of the history.
type RowVersion struct {
	Born pg.LSN // the end of the commit that wrote it, or 0 if that precedes the range
	Died pg.LSN // the end of the commit that updated or deleted it, or Never
}

// Never is later than any commit.
const Never pg.LSN = math.MaxUint64

// History is the past of one lineage, that is, of one unforked line of WAL.
type History interface {
	Neighborhood
	// Previous returns the period before those that it has returned, or nil. The first one includes the searched span.
	Previous(ctx context.Context) (*Period, error)
	// Commits calls fn for the commits that end in (after, until], in order, until it returns false. It counts no rows.
	Commits(ctx context.Context, after, until pg.LSN, fn func(Transaction) bool) error
	// TableRows returns about how many rows a table or a database had at an LSN, or 0 if that is unknown.
	TableRows(ctx context.Context, object string, at pg.LSN) (int64, error)
	// RowVersions returns those that were visible at any LSN of a range, if the family is one small table.
	RowVersions(ctx context.Context, family string, from, until pg.LSN) ([]RowVersion, error)
}

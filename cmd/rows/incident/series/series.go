package series

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file defines the input and the result of a search, and runs its stages.

// Kind is a kind of change to rows.
type Kind uint8

// The values of Kind.
const (
	Insert Kind = iota
	Update
	Delete
)

// Write is one kind of change to one table. Partitions count as their table.
type Write struct {
	Table string
	Kind  Kind
}

// String returns a phrase such as "delete from orders".
func (w Write) String() string {
	return [...]string{Insert: "insert into ", Update: "update ", Delete: "delete from "}[w.Kind] + w.Table
}

// largeRows is the number of rows from which the nodes count those of a transaction.
const largeRows = 100

// Commit is a committed transaction.
type Commit struct {
	XID        pg.TransactionID
	First      pg.LSN // of its first write
	Start, End pg.LSN // of its commit record
	Time       time.Time
	DDL        bool  // such a transaction belongs to no series
	Rows       int64 // 0 for a small transaction, which has fewer than largeRows
	Writes     []Write
}

// Direction is a direction in time.
type Direction int

// The values of Direction.
const (
	Earlier Direction = -1
	Later   Direction = 1
)

// History is the commits around a seed. Both methods may return ErrLimit.
type History interface {
	// Next returns some of the commits that adjoin one, the nearest first. It returns none where the history ends.
	Next(ctx context.Context, from Commit, d Direction) ([]Commit, error)
	// Columns returns the columns that the updates of each commit changed, as "table.column". The commits are in order.
	Columns(ctx context.Context, commits []Commit) ([][]string, error)
}

// ErrLimit means that a search may read no further.
var ErrLimit = errors.New("the search has reached its limit")

// Outcome is what a search has established.
type Outcome int

// The values of Outcome.
const (
	Alone   Outcome = iota // no series was found
	Found                  // the series has all its members that the history has
	Endless                // a series goes on as far as the search may read, as the requests of a busy application do
)

// Group is transactions of one shape.
type Group struct {
	Shape   Shape
	Recurs  bool     // it also occurs in the surroundings
	Commits []Commit // in commit order
}

// Series is the result of a search. Unless the outcome is Found, it has no members.
type Series struct {
	Outcome Outcome
	Shape   Shape
	Members []Commit      // in commit order, with the seed
	Pause   time.Duration // the longest that its pace allows

	// These say that the history ends within Pause of the first or of the last member.
	OpenStart, OpenEnd bool

	From, To pg.LSN // around the commits in the time of the series, with the pause at each end

	// The largest group comes first in each list.
	Variants   []Group // the members that have another shape
	Companions []Group
	LeftOut    []Group // others in the time of the series that may belong to it
	Recurs     bool    // its shape or a variant also occurs in the surroundings
	Crowded    bool    // there were too many other commits to find out these four
}

// WithCompanions returns the members and the companions in commit order.
func (s *Series) WithCompanions() []Commit {
	all := slices.Clone(s.Members)
	for _, g := range s.Companions {
		all = append(all, g.Commits...)
	}
	slices.SortFunc(all, compareCommits)
	return all
}

func compareCommits(a, b Commit) int { return cmp.Compare(a.End, b.End) }

// Find returns the series of a seed.
//
// A seed that is alone may still be the odd one of a job, such as its last and smaller batch. So the search is repeated
// from a neighbor that resembles it, and that series counts if it takes the seed in.
func Find(ctx context.Context, h History, seed Commit) (*Series, error) {
	if seed.DDL || len(seed.Writes) == 0 {
		return &Series{}, nil
	}
	l := newTimeline(h, seed)
	own, err := l.seriesOf(ctx, l.seed)
	if err != nil || own.Outcome != Alone {
		return own, err
	}
	for _, d := range []Direction{Earlier, Later} {
		neighbor, err := l.resembling(ctx, d)
		if err != nil && !errors.Is(err, ErrLimit) {
			return nil, err
		}
		if neighbor == nil {
			continue
		}
		other, err := l.seriesOf(ctx, neighbor)
		if err != nil {
			return nil, err
		}
		if _, ok := slices.BinarySearchFunc(other.Members, seed, compareCommits); ok {
			return other, nil
		}
	}
	return own, nil
}

// seriesOf returns the series of the transactions that are like a model.
func (l *timeline) seriesOf(ctx context.Context, model *entry) (*Series, error) {
	c := newChain(l, model)
	err := c.grow(ctx)
	switch {
	case err != nil && !errors.Is(err, ErrLimit):
		return nil, err
	case len(c.members) < minMembers:
		return &Series{}, nil
	case err != nil:
		return &Series{Outcome: Endless, Shape: *model.shape}, nil
	}
	s := &Series{Outcome: Found, Shape: *model.shape, Pause: c.pause(), From: c.first.examined.Start, To: c.last.examined.End}
	s.OpenStart = l.endsWithin(c.first.member, Earlier, s.Pause)
	s.OpenEnd = l.endsWithin(c.last.member, Later, s.Pause)
	for e := range c.members {
		s.Members = append(s.Members, e.Commit)
	}
	err = c.addOthers(ctx, s)
	s.Crowded = errors.Is(err, ErrLimit)
	if err != nil && !s.Crowded {
		return nil, err
	}
	slices.SortFunc(s.Members, compareCommits)
	return s, nil
}

// resembling returns the nearest commit that resembles the seed without being alike or smaller, or nil. It tries one
// batch of those that share a write.
func (l *timeline) resembling(ctx context.Context, d Direction) (found *entry, _ error) {
	tried := 0
	err := l.walkNear(ctx, l.seed, d, maxPause, func(e *entry) (bool, error) {
		if e.Rows < l.seed.Rows || !e.writes.sharesWrite(l.seed.writes) {
			return true, nil
		}
		if err := l.compare(ctx, d, l.seed, e); err != nil {
			return false, err
		}
		if e.shape.resembles(l.seed.shape) && !e.isLike(l.seed) {
			found = e
		}
		tried++
		return found == nil && tried < minBatch, nil
	})
	return found, err
}

package episode

import (
	"context"
	"errors"
	"slices"
	"time"
)

// This file reads the commits around one transaction on demand, and bounds the cost of that. Listing a commit is cheap. To
// examine it, which is to learn its changed columns and its rows, takes reads of pages, and is done only where the writes
// do not decide.

const (
	// These bound a timeline to a few seconds. Larger jobs stand out in the rates.
	maxListed   = 300_000
	maxExamined = 20_000

	// These bound a look at the neighbors, which every view of a transaction pays for.
	nearListed   = 20_000
	nearExamined = 300

	// Commits are examined in batches, since neighbors share pages. The batches grow with the search.
	minBatch = 16
	maxBatch = 1024
)

// Direction is a direction in time.
type Direction int

// The values of Direction.
const (
	Earlier Direction = -1
	Later   Direction = 1
)

// Neighborhood is the commits around a transaction. Both methods may return ErrLimit.
type Neighborhood interface {
	// Next returns some of the commits that adjoin one, the nearest first, or none where the history ends. The rows of
	// counted transactions are set. Undos and transactions with DDL have no effects.
	Next(ctx context.Context, from *Transaction, d Direction) ([]*Transaction, error)
	// Examine returns a Detail for each commit. The commits are in order.
	Examine(ctx context.Context, commits []*Transaction) ([]Detail, error)
}

// Detail is what the pages of tables tell about a transaction.
type Detail struct {
	Columns  []Column // that its updates changed
	Modified int64    // the rows that it updated or deleted, at least
}

// ErrLimit means that a search may read no further.
var ErrLimit = errors.New("the search has reached its limit")

// entry is a commit in a timeline.
type entry struct {
	*Transaction
	position int    // 0 for the origin, and negative before it
	small    bool   // see isSmall
	writes   *Shape // without columns
	shape    *Shape // nil until it is examined, if it has updates
	modified int64  // see Detail
	examined bool
}

// mayBeLike reports whether two commits have the same writes, and are both small or both counted.
func (e *entry) mayBeLike(o *entry) bool { return e.writes == o.writes && e.small == o.small }

// distance is never negative, although the times of commits may be out of order.
func distance(a, b *entry) time.Duration { return a.Time.Sub(b.Time).Abs() }

// timeline is the part of a Neighborhood that has been read. The commits of other databases have no writes in it.
type timeline struct {
	history  Neighborhood
	shapes   shapes
	database string
	origin   *entry
	sides    map[Direction][]*entry // each begins with the origin
	ended    map[Direction]bool     // the history has no more commits on that side
	examined int
}

func newTimeline(h Neighborhood, known shapes, origin *Transaction) *timeline {
	l := &timeline{history: h, shapes: known, database: origin.database(), ended: map[Direction]bool{}}
	l.origin = l.newEntry(origin, 0)
	l.sides = map[Direction][]*entry{Earlier: {l.origin}, Later: {l.origin}}
	return l
}

func (l *timeline) newEntry(t *Transaction, position int) *entry {
	var writes []Activity
	for _, effect := range t.Effects {
		if effect.Database == l.database {
			writes = append(writes, effect.Activity)
		}
	}
	e := &entry{Transaction: t, position: position, small: isSmall(t), writes: l.shapes.of(writes, nil)}
	if !e.writes.updates() {
		e.shape = e.writes
	}
	return e
}

// at returns the entry at a position, or nil if that has not been listed.
func (l *timeline) at(position int) *entry {
	side := l.sides[Later]
	if position < 0 {
		side = l.sides[Earlier]
		position = -position
	}
	if position >= len(side) {
		return nil
	}
	return side[position]
}

// next returns the neighbor of an entry, or nil where the history ends.
func (l *timeline) next(ctx context.Context, e *entry, d Direction) (*entry, error) {
	if neighbor := l.at(e.position + int(d)); neighbor != nil || l.ended[d] {
		return neighbor, nil
	}
	if len(l.sides[Earlier])+len(l.sides[Later]) > maxListed {
		return nil, ErrLimit
	}
	commits, err := l.history.Next(ctx, e.Transaction, d)
	if err != nil {
		return nil, err
	}
	l.ended[d] = len(commits) == 0
	for _, t := range commits {
		l.sides[d] = append(l.sides[d], l.newEntry(t, len(l.sides[d])*int(d)))
	}
	return l.at(e.position + int(d)), nil
}

// endsWithin reports whether the history is known to end within some time of an entry.
func (l *timeline) endsWithin(e *entry, d Direction, within time.Duration) bool {
	side := l.sides[d]
	return l.ended[d] && distance(e, side[len(side)-1]) <= within
}

// walk calls visit for at most limit commits within some time of an entry, until it returns false.
func (l *timeline) walk(ctx context.Context, from *entry, d Direction, within time.Duration, limit int, visit func(*entry) (bool, error)) (err error) {
	e := from
	for range limit {
		e, err = l.next(ctx, e, d)
		if err != nil {
			return err
		}
		if e == nil || distance(from, e) > within {
			return nil
		}
		more, err := visit(e)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// isLike reports whether a commit has the shape and the class of size of a model. d is the direction in which the search
// moves.
func (l *timeline) isLike(ctx context.Context, e, model *entry, d Direction) (bool, error) {
	if !e.mayBeLike(model) {
		return false, nil
	}
	if err := l.findShapes(ctx, d, model, e); err != nil {
		return false, err
	}
	return e.shape == model.shape, nil
}

// findShapes examines the entries whose shapes are unknown.
func (l *timeline) findShapes(ctx context.Context, d Direction, entries ...*entry) error {
	for _, e := range entries {
		if e.shape != nil {
			continue
		}
		if err := l.examine(ctx, d, e); err != nil {
			return err
		}
	}
	return nil
}

// examine reads the details of an entry, and of the next listed ones that may be like it.
func (l *timeline) examine(ctx context.Context, d Direction, first *entry) error {
	if first.examined {
		return nil
	}
	if l.examined >= maxExamined {
		return ErrLimit
	}
	size := min(max(l.examined/minBatch, minBatch), maxBatch)
	var batch []*entry
	for e := first; e != nil && len(batch) < size; e = l.at(e.position + int(d)) {
		if !e.examined && e.mayBeLike(first) {
			batch = append(batch, e)
		}
	}
	if d == Earlier {
		slices.Reverse(batch)
	}
	details, err := l.history.Examine(ctx, transactionsOf(batch))
	if err != nil {
		return err
	}
	for i, e := range batch {
		e.shape = l.shapes.of(e.writes.Writes, details[i].Columns)
		e.modified = details[i].Modified
		e.examined = true
	}
	l.examined += len(batch)
	return nil
}

func transactionsOf(entries []*entry) []*Transaction {
	list := make([]*Transaction, len(entries))
	for i, e := range entries {
		list[i] = e.Transaction
	}
	return list
}

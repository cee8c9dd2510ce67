package series

import (
	"context"
	"slices"
	"time"
)

// This file reads the commits around the seed on demand, and bounds the cost of that. Listing a commit is cheap. To
// compare it, which is to learn its changed columns, takes reads of pages, and is done only where the writes do not decide.

const (
	// These bound a whole search to a few seconds. Larger jobs stand out in the list of "everpage changes".
	maxListed   = 300_000
	maxCompared = 20_000

	// These bound a look at the neighbors, which every view of a transaction pays for.
	nearListed   = 20_000
	nearCompared = 300

	// Commits are compared in batches, since neighbors share pages. The batches grow with the search.
	minBatch = 16
	maxBatch = 1024
)

// entry is a commit in a timeline.
type entry struct {
	Commit
	position int    // 0 for the seed, and negative before it
	writes   *Shape // without columns
	shape    *Shape // nil until it is compared
}

// isLike reports whether two compared commits are alike.
func (e *entry) isLike(o *entry) bool { return e.shape == o.shape && similarSize(e, o) }

// distance is never negative, although the times of commits may be out of order.
func distance(a, b *entry) time.Duration { return a.Time.Sub(b.Time).Abs() }

// timeline is the part of a History that has been read.
type timeline struct {
	history  History
	shapes   shapes
	seed     *entry
	sides    map[Direction][]*entry // each begins with the seed
	ended    map[Direction]bool     // the history has no more commits on that side
	compared int
}

func newTimeline(h History, seed Commit) *timeline {
	l := &timeline{history: h, shapes: shapes{}, ended: map[Direction]bool{}}
	l.seed = l.newEntry(seed, 0)
	l.sides = map[Direction][]*entry{Earlier: {l.seed}, Later: {l.seed}}
	return l
}

func (l *timeline) newEntry(c Commit, position int) *entry {
	if c.DDL {
		c.Writes = nil
	}
	e := &entry{Commit: c, position: position, writes: l.shapes.of(c.Writes, nil)}
	e.Writes = e.writes.Writes // shared, to save memory
	if !e.writes.updates() {
		e.shape = e.writes
	}
	return e
}

// beside returns the neighbor of an entry, or nil if that has not been listed.
func (l *timeline) beside(e *entry, d Direction) *entry {
	side := Later
	index := e.position + int(d)
	if index < 0 {
		side = Earlier
		index = -index
	}
	if index >= len(l.sides[side]) {
		return nil
	}
	return l.sides[side][index]
}

// next returns the neighbor of an entry, or nil where the history ends.
func (l *timeline) next(ctx context.Context, e *entry, d Direction) (*entry, error) {
	if neighbor := l.beside(e, d); neighbor != nil || l.ended[d] {
		return neighbor, nil
	}
	if len(l.sides[Earlier])+len(l.sides[Later]) > maxListed {
		return nil, ErrLimit
	}
	commits, err := l.history.Next(ctx, e.Commit, d)
	if err != nil {
		return nil, err
	}
	l.ended[d] = len(commits) == 0
	for _, c := range commits {
		l.sides[d] = append(l.sides[d], l.newEntry(c, len(l.sides[d])*int(d)))
	}
	return l.beside(e, d), nil
}

// endsWithin reports whether the history is known to end within some time of an entry.
func (l *timeline) endsWithin(e *entry, d Direction, within time.Duration) bool {
	side := l.sides[d]
	return l.ended[d] && distance(e, side[len(side)-1]) <= within
}

// walkNear calls visit for the commits within some time of an entry, until it returns false. Among the commits of a busy
// application it stops earlier.
func (l *timeline) walkNear(ctx context.Context, from *entry, d Direction, within time.Duration, visit func(*entry) (bool, error)) (err error) {
	limit := l.compared + nearCompared
	e := from
	for range nearListed {
		e, err = l.next(ctx, e, d)
		if err != nil {
			return err
		}
		if e == nil || distance(from, e) > within || (e.shape == nil && l.compared > limit) {
			return nil
		}
		more, err := visit(e)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// compare sets the shapes of entries. d is the direction in which the search moves.
func (l *timeline) compare(ctx context.Context, d Direction, entries ...*entry) error {
	for _, e := range entries {
		if e.shape != nil {
			continue
		}
		if l.compared >= maxCompared {
			return ErrLimit
		}
		batch := l.batchFrom(e, d)
		commits := make([]Commit, len(batch))
		for i, b := range batch {
			commits[i] = b.Commit
		}
		columns, err := l.history.Columns(ctx, commits)
		if err != nil {
			return err
		}
		for i, b := range batch {
			b.shape = l.shapes.of(b.Writes, columns[i])
		}
		l.compared += len(batch)
	}
	return nil
}

// batchFrom returns an entry and the next listed ones that may be like it, in commit order.
func (l *timeline) batchFrom(first *entry, d Direction) (batch []*entry) {
	size := min(max(l.compared/4, minBatch), maxBatch)
	for e := first; e != nil && len(batch) < size; e = l.beside(e, d) {
		if e.shape == nil && e.writes == first.writes && similarSize(e, first) {
			batch = append(batch, e)
		}
	}
	if d == Earlier {
		slices.Reverse(batch)
	}
	return batch
}

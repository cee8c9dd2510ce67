package series

import (
	"context"
	"slices"
	"time"
)

// This file sorts the other commits in the time of a series, which includes the pause at each end. It counts each shape
// there and in the surroundings. A shape is confined to the series if it is far rarer in the surroundings.

const (
	// minSurroundings is the least time that is read on each side, so that the application's usual requests show beside
	// a short series. For a longer series, it is that one's duration.
	minSurroundings = 2 * time.Minute
	// confinedRatio is how much more frequent a confined shape is during the series. Traffic varies less within minutes.
	confinedRatio = 10
	// minRepeats is how often a shape must occur to be more than one rare request.
	minRepeats = 5
)

// tally is the commits of one shape that are no members.
type tally struct {
	shape  *Shape
	during []Commit
	around int // in the surroundings
}

// census is the tallies of a chain.
type census struct {
	*chain
	tallies      []*tally // in the order of their discovery
	byShape      map[*Shape]*tally
	surroundings time.Duration // how much of them was read
}

// role is what the commits of a shape are to a series.
type role int

const (
	unrelated role = iota
	leftOut
	companion
	member
)

// addOthers completes a series with the commits that are not like its model.
func (c *chain) addOthers(ctx context.Context, s *Series) error {
	n := &census{chain: c, byShape: map[*Shape]*tally{}}
	if err := n.count(ctx); err != nil {
		return err
	}
	s.Recurs = slices.ContainsFunc(n.tallies, func(t *tally) bool { return t.around > 0 && t.shape.isVariantOf(c.model.shape) })
	slices.SortStableFunc(n.tallies, func(a, b *tally) int { return len(b.during) - len(a.during) })
	for _, t := range n.tallies {
		if len(t.during) == 0 {
			continue
		}
		group := Group{Shape: *t.shape, Recurs: t.around > 0, Commits: t.during}
		switch n.roleOf(t, s.Recurs) {
		case member:
			s.Members = append(s.Members, t.during...)
			if t.shape != c.model.shape {
				s.Variants = append(s.Variants, group)
			}
		case companion:
			s.Companions = append(s.Companions, group)
		case leftOut:
			s.LeftOut = append(s.LeftOut, group)
		}
	}
	return nil
}

// roleOf judges a shape that occurs during the series. recurs says that the surroundings have work like the series.
//
// A shape that is not confined is the application's, and is named only if it shares a write with the series. Of a confined
// shape, the commits are:
//
//   - left out, if the application's own are probably among them;
//   - members, if only their size differs and they are frequent or the job's last batch;
//   - members, if they are the seed's shape, or a variant of work that nothing else does;
//   - companions, if they are frequent, or resemble such work.
func (n *census) roleOf(t *tally, recurs bool) role {
	model := n.model.shape
	frequent := len(t.during) >= min(minRepeats, len(n.members))
	expected := n.expected(t)
	// A few commits in a short time have a high rate by chance.
	confined := t.around == 0 || (len(t.during) >= minRepeats && float64(len(t.during)) >= confinedRatio*expected)
	switch {
	case !confined:
	case expected >= 1:
		return leftOut
	case t.shape == model && (frequent || n.isLastBatch(t.during)):
		return member
	case t.shape != model && (t.shape == n.seed.shape || (t.shape.isVariantOf(model) && !recurs)):
		return member
	case frequent, t.shape.resembles(model) && !recurs:
		return companion
	}
	if t.shape.sharesWrite(model) {
		return leftOut
	}
	return unrelated
}

// isLastBatch reports whether commits are a single smaller one that follows the chain.
func (c *chain) isLastBatch(commits []Commit) bool {
	return len(commits) == 1 && commits[0].Rows < c.model.Rows && commits[0].End > c.last.member.End
}

// expected returns how many commits of a shape the time of the series would have at their rate in the surroundings.
func (n *census) expected(t *tally) float64 {
	if t.around == 0 {
		return 0
	}
	return float64(t.around) * (n.duration() + 2*n.pause()).Seconds() / n.surroundings.Seconds()
}

// count fills the tallies.
func (n *census) count(ctx context.Context) error {
	// The chain has examined all commits up to the pause at each end.
	for e := n.first.examined; e != nil && e.position <= n.last.examined.position; e = n.beside(e, Later) {
		if n.members[e] || len(e.Writes) == 0 {
			continue
		}
		t, err := n.tallyOf(ctx, e, Later)
		if err != nil {
			return err
		}
		t.during = append(t.during, e.Commit)
	}
	for _, at := range []end{n.first, n.last} {
		farthest := at.examined
		within := n.pause() + max(n.duration(), minSurroundings)
		err := n.walkNear(ctx, at.examined, at.direction, within, func(e *entry) (bool, error) {
			t, err := n.tallyOf(ctx, e, at.direction)
			if err != nil {
				return false, err
			}
			t.around++
			farthest = e
			return true, nil
		})
		if err != nil {
			return err
		}
		n.surroundings += distance(at.examined, farthest)
	}
	return nil
}

// tallyOf returns the tally for a commit. Its columns are read only if it shares a write with the series.
func (n *census) tallyOf(ctx context.Context, e *entry, d Direction) (*tally, error) {
	shape := e.writes
	if shape.sharesWrite(n.model.shape) {
		if err := n.compare(ctx, d, e); err != nil {
			return nil, err
		}
		shape = e.shape
	}
	if n.byShape[shape] == nil {
		n.byShape[shape] = &tally{shape: shape}
		n.tallies = append(n.tallies, n.byShape[shape])
	}
	return n.byShape[shape], nil
}

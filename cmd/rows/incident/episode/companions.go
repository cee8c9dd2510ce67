package episode

import (
	"context"
	"slices"
	"time"
)

// This file sorts the other commits in the time of a seed's job, which includes the margin at each end. It counts each shape
// there and in the surroundings. A shape is confined to the job if it is far rarer in the surroundings, which last as long
// as the job on each side, and at least readMargin.

// tally is the commits of one shape that are no members.
type tally struct {
	shape  *Shape
	during []*Transaction
	around int // in the surroundings
}

// census is the tallies of a tracing.
type census struct {
	*tracing
	tallies      []*tally // in the order of their discovery
	byShape      map[*Shape]*tally
	surroundings time.Duration // how much of them was read
}

// role is what the commits of a shape are to a job.
type role int

const (
	unrelated role = iota
	leftOut
	companion
	member
)

// addOthers completes a job with the commits that are not like its model.
func (t *tracing) addOthers(ctx context.Context, j *Job) error {
	n := &census{tracing: t, byShape: map[*Shape]*tally{}}
	if err := n.count(ctx, j); err != nil {
		return err
	}
	j.Recurs = slices.ContainsFunc(n.tallies, func(y *tally) bool { return y.around > 0 && y.shape.isVariantOf(t.model.shape) })
	slices.SortStableFunc(n.tallies, func(a, b *tally) int { return len(b.during) - len(a.during) })
	for _, y := range n.tallies {
		if len(y.during) == 0 {
			continue
		}
		group := Group{Shape: *y.shape, Recurs: y.around > 0, Commits: y.during}
		switch n.roleOf(y, j.Recurs) {
		case member:
			j.Members = append(j.Members, y.during...)
			if y.shape != t.model.shape {
				j.Variants = append(j.Variants, group)
			}
		case companion:
			j.Companions = append(j.Companions, group)
		case leftOut:
			j.LeftOut = append(j.LeftOut, group)
		}
	}
	return nil
}

// roleOf judges a shape that occurs during the job. recurs says that the surroundings have work like the job.
//
// A shape that is not confined is the application's, and is named only if it shares a write with the job. Of a confined
// shape, the commits are:
//
//   - left out, if the application's own are probably among them;
//   - members, if only their size differs and they are frequent;
//   - members, if they are the seed's shape, or a variant of work that nothing else does;
//   - companions, if they are frequent, or resemble such work.
func (n *census) roleOf(t *tally, recurs bool) role {
	model := n.model.shape
	frequent := len(t.during) >= min(minSlowRepeats, len(n.members))
	expected := n.expected(t)
	// A few commits in a short time have a high rate by chance.
	confined := t.around == 0 || (len(t.during) >= minSlowRepeats && float64(len(t.during)) >= outlierFactor*expected)
	switch {
	case !confined:
	case expected >= 1:
		return leftOut
	case t.shape == model && frequent:
		return member
	case t.shape != model && (t.shape == n.origin.shape || (t.shape.isVariantOf(model) && !recurs)):
		return member
	case frequent, t.shape.resembles(model) && !recurs:
		return companion
	}
	if t.shape.sharesWrite(model) {
		return leftOut
	}
	return unrelated
}

// expected returns how many commits of a shape the time of the job would have at their rate in the surroundings.
func (n *census) expected(t *tally) float64 {
	if t.around == 0 {
		return 0
	}
	return float64(t.around) * (n.extent.duration() + 2*n.extent.margin()).Seconds() / n.surroundings.Seconds()
}

// count fills the tallies, and extends j.During over the margins.
func (n *census) count(ctx context.Context, j *Job) error {
	outermost := map[Direction]*entry{}
	for _, d := range []Direction{Earlier, Later} {
		outermost[d] = n.end(d)
		err := n.walk(ctx, n.end(d), d, j.Margin, maxListed, func(e *entry) (bool, error) {
			outermost[d] = e
			j.During.add(e.bucket())
			return true, nil
		})
		if err != nil {
			return err
		}
	}
	for position := outermost[Earlier].position; position <= outermost[Later].position; position++ {
		e := n.at(position)
		if _, isMember := slices.BinarySearchFunc(j.Members, e.Transaction, compareCommits); isMember || len(e.writes.Writes) == 0 {
			continue
		}
		t, err := n.tallyOf(ctx, e, Later)
		if err != nil {
			return err
		}
		t.during = append(t.during, e.Transaction)
	}
	for _, d := range []Direction{Earlier, Later} {
		farthest := outermost[d]
		limit := n.examined + nearExamined
		err := n.walk(ctx, outermost[d], d, j.Margin+max(n.extent.duration(), readMargin), nearListed, func(e *entry) (bool, error) {
			t, err := n.tallyOf(ctx, e, d)
			if err != nil {
				return false, err
			}
			t.around++
			farthest = e
			return n.examined <= limit, nil
		})
		if err != nil {
			return err
		}
		n.surroundings += distance(outermost[d], farthest)
	}
	return nil
}

// tallyOf returns the tally for a commit. Its columns are read only if it shares a write with the job.
func (n *census) tallyOf(ctx context.Context, e *entry, d Direction) (*tally, error) {
	shape := e.writes
	if shape.sharesWrite(n.model.shape) {
		if err := n.findShapes(ctx, d, e); err != nil {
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

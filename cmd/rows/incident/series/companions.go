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
	shape          *Shape
	during, around []Commit
}

// census is the tallies of a chain.
type census struct {
	*chain
	tallies      []*tally // in the order of their discovery
	byShape      map[*Shape]*tally
	surroundings time.Duration // how much of them was read
}

// addOthers sets the companions of a series and what it leaves out. A shape that is confined to the series becomes:
//
//   - members, if it is the seed's, or if only the size differs and they are frequent or the job's last batch;
//   - companions, if it is frequent or resembles that of the series.
//
// Any other shape is named as left out if it shares a write with the series. So are alike commits in the surroundings.
func (c *chain) addOthers(ctx context.Context, s *Series) error {
	n := &census{chain: c, byShape: map[*Shape]*tally{}}
	if err := n.count(ctx); err != nil {
		return err
	}
	slices.SortStableFunc(n.tallies, func(a, b *tally) int { return len(b.during) - len(a.during) })
	for _, t := range n.tallies {
		group := Group{Shape: *t.shape, Alike: t.shape == c.model.shape, Recurs: len(t.around) > 0}
		confined := n.isConfined(t)
		frequent := len(t.during) >= min(minRepeats, len(c.members))
		var leftOut []Commit
		switch {
		case confined && group.Alike && (frequent || c.isLastBatch(t.during)), confined && !group.Alike && t.shape == c.seed.shape:
			s.Members = append(s.Members, t.during...)
		case confined && (frequent || t.shape.resembles(c.model.shape)):
			group.Commits = slices.SortedFunc(slices.Values(t.during), compareCommits)
			s.Companions = append(s.Companions, group)
		case t.shape.sharesWrite(c.model.shape):
			leftOut = t.during
		}
		if group.Alike {
			leftOut = slices.Concat(leftOut, t.around)
		}
		if len(leftOut) > 0 {
			group.Commits = slices.SortedFunc(slices.Values(leftOut), compareCommits)
			s.LeftOut = append(s.LeftOut, group)
		}
	}
	return nil
}

// isLastBatch reports whether commits are a single smaller one that follows the chain.
func (c *chain) isLastBatch(commits []Commit) bool {
	return len(commits) == 1 && commits[0].Rows < c.model.Rows && commits[0].End > c.last.member.End
}

func (n *census) isConfined(t *tally) bool {
	if len(t.around) == 0 {
		return true
	}
	rateDuring := float64(len(t.during)) / (n.duration() + 2*n.pause()).Seconds()
	rateAround := float64(len(t.around)) / n.surroundings.Seconds()
	// A few commits in a short time have a high rate by chance.
	return len(t.during) >= minRepeats && rateDuring >= confinedRatio*rateAround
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
			t.around = append(t.around, e.Commit)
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

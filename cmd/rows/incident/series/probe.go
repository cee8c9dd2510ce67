package series

import "context"

// This file recognizes early that a chain cannot be completed. A request of a busy application has alike neighbors without
// end, and comparing maxCompared of them would make every view of one slow. A few samples show the same.

const (
	// probeAfter is the number of members at which a chain is probed. Up to it, comparing all is as cheap.
	probeAfter = 50
	// probeStride is the distance between two samples, in commits with the model's writes.
	probeStride = maxCompared / 8
	// sampleSize finds a shape that one in twenty of those commits has.
	sampleSize = 4 * minBatch
)

// probe returns ErrLimit if samples show alike commits throughout more than a search may compare.
func (c *chain) probe(ctx context.Context) (err error) {
	if !c.model.writes.updates() { // there is nothing to compare
		return nil
	}
	covered := 0
	for _, at := range []end{c.first, c.last} {
		for e := at.member; ; {
			e, err = c.sampleBeyond(ctx, e, at.direction)
			if err != nil {
				return err
			}
			if e == nil {
				break
			}
			covered += probeStride
			if covered >= maxCompared {
				return ErrLimit
			}
		}
	}
	return nil
}

// sampleBeyond returns an alike commit one stride from an entry. It returns nil if the sample has none, or if the model's
// writes pause before it.
func (c *chain) sampleBeyond(ctx context.Context, from *entry, d Direction) (_ *entry, err error) {
	e, previous := from, from
	for passed := 0; passed < probeStride+sampleSize; {
		e, err = c.next(ctx, e, d)
		if err != nil || e == nil || distance(previous, e) > c.pause() {
			return nil, err
		}
		if e.writes != c.model.writes || !similarSize(e, c.model) {
			continue
		}
		previous = e
		passed++
		if passed < probeStride {
			continue
		}
		alike, err := c.matches(ctx, e, d)
		if err != nil || alike {
			return e, err
		}
	}
	return nil, nil
}

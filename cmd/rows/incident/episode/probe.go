package episode

import "context"

// This file recognizes early that a tracing cannot be completed. A request of a busy application has alike neighbors without
// end, and examining maxExamined of them would make every view of one slow. A few samples show the same.

const (
	// probeAfter is the number of members at which a tracing is probed. Up to it, examining all is as cheap.
	probeAfter = 50
	// probeStride is the distance between two samples, in commits with the model's writes.
	probeStride = maxExamined / 8
	// sampleSize finds a shape that one in twenty of those commits has.
	sampleSize = 4 * minBatch
)

// probe returns ErrLimit if samples show alike commits throughout more than a search may examine.
func (t *tracing) probe(ctx context.Context) (err error) {
	if !t.model.writes.updates() { // there is nothing to examine
		return nil
	}
	covered := 0
	for _, d := range []Direction{Earlier, Later} {
		for e := t.end(d); ; {
			e, err = t.sampleBeyond(ctx, e, d)
			if err != nil {
				return err
			}
			if e == nil {
				break
			}
			covered += probeStride
			if covered >= maxExamined {
				return ErrLimit
			}
		}
	}
	return nil
}

// sampleBeyond returns an alike commit one stride from an entry. It returns nil if the sample has none, or if the model's
// writes pause before it.
func (t *tracing) sampleBeyond(ctx context.Context, from *entry, d Direction) (_ *entry, err error) {
	e, previous := from, from
	for passed := 0; passed < probeStride+sampleSize; {
		e, err = t.next(ctx, e, d)
		if err != nil || e == nil || distance(previous, e) > t.extent.margin() {
			return nil, err
		}
		if !e.mayBeLike(t.model) {
			continue
		}
		previous = e
		passed++
		if passed < probeStride {
			continue
		}
		alike, err := t.isLike(ctx, e, t.model, d)
		if err != nil || alike {
			return e, err
		}
	}
	return nil, nil
}

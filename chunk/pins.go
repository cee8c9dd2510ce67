package chunk

import (
	"encoding/binary"
	"slices"

	"everpage/wal/pg"
)

// This file handles pins: single LSNs below the horizon that stay readable. A local read at a pin has two conditions.
// Progress.Pins shows that garbage collection has spared the versions, and Coverage shows that the store ever received
// them. Stores learn of a pin and of its end at different times, so neither implies the other. Both values are
// immutable and read without a lock.

// pinSet is a sorted list of LSNs. It is a string, so that coverages can be compared with ==.
type pinSet string

const pinBytes = 8

func pinSetOf(list []pg.LSN) pinSet {
	var b []byte
	for _, at := range slices.Compact(slices.Sorted(slices.Values(list))) {
		b = binary.LittleEndian.AppendUint64(b, uint64(at))
	}
	return pinSet(b)
}

// all yields the LSNs in order.
func (p pinSet) all(yield func(pg.LSN) bool) {
	for p != "" && yield(pg.LSN(binary.LittleEndian.Uint64([]byte(p[:pinBytes])))) {
		p = p[pinBytes:]
	}
}

func (p pinSet) has(at pg.LSN) bool {
	for pin := range p.all {
		if pin == at {
			return true
		}
	}
	return false
}

// includes reports whether c serves all reads that the complete coverage other serves.
func (c Coverage) includes(other Coverage) bool {
	for at := range other.pins.all {
		if !c.answers(at) {
			return false
		}
	}
	return c.Complete && c.From <= other.From
}

// within restricts c to the LSNs that other also covers.
func (c Coverage) within(other Coverage) Coverage {
	both := slices.DeleteFunc(slices.Collect((c.pins + other.pins).all), func(at pg.LSN) bool { return !c.answers(at) || !other.answers(at) })
	c.From, c.pins = max(c.From, other.From), pinSetOf(both)
	return c
}

// Retains reports whether an LSN is at or above the horizon, or is a pin. It does not consider ancestors.
func (p *Progress) Retains(at pg.LSN) bool { return at >= p.Horizon || slices.Contains(p.Pins, at) }

// progressAt returns the progress of the lineage that stores the versions at an LSN: p, or that of an ancestor.
func (s *Store) progressAt(p *Progress, at pg.LSN) *Progress {
	for p != nil && p.Fork != 0 && at <= p.Fork {
		p = s.branch(p.Parent).current()
	}
	return p
}

// Pinned reports whether an LSN is a pin of the lineage, or of the ancestor that stores that LSN.
func (s *Store) Pinned(branch uint32, at pg.LSN) bool {
	p := s.progressAt(s.branch(branch).current(), at)
	return p != nil && slices.Contains(p.Pins, at)
}

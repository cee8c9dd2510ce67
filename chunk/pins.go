package chunk

import (
	"encoding/binary"
	"slices"

	"everpage/wal/pg"
)

// A pin is a single LSN below the horizon that stays readable. A read there needs two things. Progress.Pins says that this store's collection has spared the
// versions. Coverage says that they ever came here. Stores learn of a pin and of its end at different times, so neither follows from the other.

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

// includes tells whether c answers all reads that a complete coverage answers.
func (c Coverage) includes(other Coverage) bool {
	for at := range other.pins.all {
		if !c.answers(at) {
			return false
		}
	}
	return c.Complete && c.From <= other.From
}

// within narrows c to the LSNs that another coverage has, too.
func (c Coverage) within(other Coverage) Coverage {
	both := slices.DeleteFunc(slices.Collect((c.pins + other.pins).all), func(at pg.LSN) bool { return !c.answers(at) || !other.answers(at) })
	c.From, c.pins = max(c.From, other.From), pinSetOf(both)
	return c
}

// Retains tells whether collection spares the branch's own versions at an LSN.
func (p *Progress) Retains(at pg.LSN) bool { return at >= p.Horizon || slices.Contains(p.Pins, at) }

// keeper is the progress of the branch that has the versions at an LSN: p, or that of an ancestor.
func (s *Store) keeper(p *Progress, at pg.LSN) *Progress {
	for p != nil && p.Fork != 0 && at <= p.Fork {
		p = s.branch(p.Parent).current()
	}
	return p
}

// Pinned tells whether an LSN of a branch is a pin.
func (s *Store) Pinned(branch uint32, at pg.LSN) bool {
	p := s.keeper(s.branch(branch).current(), at)
	return p != nil && slices.Contains(p.Pins, at)
}

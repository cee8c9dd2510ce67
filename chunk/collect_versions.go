package chunk

import (
	"errors"
	"slices"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file decides which versions of one object survive a garbage collection.

// needed returns the LSNs at or below an object's horizon at which it must stay readable, newest first, or nil if all
// its versions are kept. It sets c.upTo to that horizon, and c.cutoff.
func (c *collector) needed(p *format.Prefix) ([]pg.LSN, error) {
	cutoff, err := c.pruner.cutoff(p)
	if err != nil {
		return nil, err
	}
	c.cutoff = cutoff
	c.upTo = c.horizon
	have := everything.rest
	switch p.Class() {
	case format.ClassSize, format.ClassDamage:
	case format.ClassPage:
		if have, _ = c.s.coverageOf(c.view.cover, p.PageKey()); !have.Complete {
			return nil, nil
		}
		if have.From > c.horizon {
			c.upTo, c.above = have.From, true
		}
	case format.ClassXID, format.ClassRestore:
		return []pg.LSN{0}, nil
	default:
		return c.sorted(have, nil), nil
	}
	key := p.PageKey()
	fork, _ := forkOf(key)
	if p.Class() == format.ClassSize {
		fork = key.RelFork
	}
	if c.known && fork == c.fork && have == c.have {
		return c.extra, nil
	}
	copies, err := c.pages.copies(c.b.num, fork.Spc, fork.DB)
	if err != nil {
		return nil, err
	}
	c.extra, c.sizes = c.sorted(have, copies), c.sizes[:0]
	if p.Class() == format.ClassPage {
		for _, at := range c.extra {
			e, err := c.pages.sizeAt(c.b.num, fork, at)
			if err != nil {
				return nil, err
			}
			c.sizes = append(c.sizes, e)
		}
	}
	c.fork, c.have, c.known = fork, have, p.Class() == format.ClassPage
	return c.extra, nil
}

// sorted returns the needed LSNs at or below c.upTo. A pin is needed if both the horizon and the coverage allow reads
// there.
func (c *collector) sorted(have Coverage, copies []pg.LSN) []pg.LSN {
	out := slices.DeleteFunc(slices.AppendSeq(slices.Clone(c.pins), have.pins.all), func(at pg.LSN) bool {
		return !have.answers(at) || at < c.horizon && !slices.Contains(c.pins, at)
	})
	out = append(append(out, c.upTo), c.forks...)
	for _, at := range copies {
		out = append(out, at-1)
	}
	out = slices.DeleteFunc(out, func(at pg.LSN) bool { return at > c.upTo })
	slices.Sort(out)
	slices.Reverse(out)
	return slices.Compact(out)
}

// uncut is the value of collector.low when no block is cut off.
const uncut = 1 << 32

// keepsShrink reports whether v is a size entry that must be kept because it cuts off pages. It must be called from the
// newest version to the oldest, with the needed LSNs that no newer version serves.
func (c *collector) keepsShrink(p *format.Prefix, v version, needs []pg.LSN) bool {
	if p.Class() != format.ClassSize {
		return false
	}
	e, err := getSize(v.lsn, v.value)
	if err != nil {
		return true
	}
	if len(needs) > 0 && v.lsn <= needs[0] {
		c.low = uncut // a read at that LSN does not see the newer entries
	}
	left := uint64(e.left)
	if e.op == sizeCopy {
		left = 0
	}
	if !e.shrinks() || c.low <= left {
		return false
	}
	c.low = left
	return true
}

// measureObject adds one object to c.piece. It returns errPieceEnds when the range is large enough.
func (c *collector) measureObject(p *format.Prefix) error {
	needs, err := c.needed(p)
	if err != nil {
		return err
	}
	forgotten, err := c.forgets(p, needs)
	if err != nil {
		return err
	}
	if forgotten {
		needs = []pg.LSN{0}
	}
	all := needs == nil
	var gone, chain, base int64 // chain: net bytes saved by replacing deltas with images
	n := 0
	c.low = uncut
	for c.r.seek(p, ^pg.LSN(0)); ; {
		v, ok, err := c.r.next()
		if err != nil {
			return err
		}
		if !ok {
			break
		}
		c.piece.Versions++
		c.piece.Bytes += uint64(len(v.value))
		if all || v.lsn > c.upTo {
			continue
		}
		if !forgotten && c.keepsShrink(p, v, needs) {
			needs = dropped(needs, v.lsn)
			continue
		}
		first := false
		for len(needs) > 0 && v.lsn <= needs[0] {
			first = first || p.Class() != format.ClassPage || c.visible(p, needs[0], v.lsn)
			needs = needs[1:]
		}
		switch {
		case first && p.Class() == format.ClassPage && isPruned(v.value):
		case c.prunes(v):
			n++
			gone += int64(len(v.value))
		case first && (p.Class() != format.ClassPage || VersionKind(v.value[0]) == KindImage):
		case first: // an image will replace it
			chain += int64(len(v.value)) - 4096
			base = 1
		default:
			n++
			gone += int64(len(v.value))
		}
	}
	if base != 0 {
		gone += chain
	}
	if gone > 0 && n > 0 {
		c.countGone(p, uint64(gone), uint64(n))
	}
	if c.piece.Bytes >= pieceBytes || c.piece.Versions >= pieceVersions {
		return errPieceEnds
	}
	return nil
}

// countGone adds the garbage of the current object to the key range's.
func (c *collector) countGone(p *format.Prefix, bytes, versions uint64) {
	c.piece.GoneBytes += bytes
	c.piece.GoneVersions += versions
	exists := func(e sizeEntry) bool { return e.exists }
	if p.Class() == format.ClassPage && !slices.ContainsFunc(c.sizes, exists) {
		c.emptied[c.fork] = true
	}
}

// prunes reports whether a version of the current object is pruned.
func (c *collector) prunes(v version) bool {
	return v.lsn > c.cutoff && v.lsn <= c.horizon && VersionKind(v.value[0]) != KindMissing
}

// visible reports whether the fork's size at LSN at allows a read there to see the page's version at lsn.
func (c *collector) visible(p *format.Prefix, at, lsn pg.LSN) bool {
	i := slices.Index(c.extra, at)
	if i < 0 || i >= len(c.sizes) {
		return true
	}
	_, block := forkOf(p.PageKey())
	e := &c.sizes[i]
	return e.exists && block < e.blocks && (!e.shrinks() || e.left > block || e.lsn < lsn)
}

func (c *collector) add(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
	c.any = true
	return c.pairs.Add(p, lsn, sealed)
}

// keep writes the surviving versions of one object.
func (c *collector) keep(p *format.Prefix) error {
	needs, err := c.needed(p)
	if err != nil {
		return err
	}
	if forgotten, err := c.forgets(p, needs); err != nil || forgotten {
		return err
	}
	all := needs == nil
	last := ^pg.LSN(0)
	verbatim := false // copy versions unchanged down to the next base version
	c.low = uncut
	for c.r.seek(p, last); ; {
		v, ok, err := c.r.next()
		if err != nil || !ok {
			return err
		}
		if all || v.lsn > c.upTo || c.keepsShrink(p, v, needs) {
			needs = dropped(needs, v.lsn)
			if err := c.add(p, v.lsn, v.value); err != nil {
				return err
			}
			continue
		}
		show := false
		for len(needs) > 0 && v.lsn <= needs[0] {
			if p.Class() != format.ClassPage {
				show = true
			} else if !verbatim {
				made, err := c.make(p, needs[0], v)
				switch {
				case err != nil:
					return err
				case made == madeAsIs:
					verbatim = true
				case made == madeImage:
					if err := c.add(p, v.lsn, c.image); err != nil {
						return err
					}
					needs = dropped(needs, v.lsn)
					continue
				}
			}
			needs = needs[1:]
		}
		if show || verbatim {
			if err := c.add(p, v.lsn, v.value); err != nil {
				return err
			}
			verbatim = verbatim && !isBase(v.value[0])
		}
		if len(needs) == 0 && !verbatim && p.Class() != format.ClassSize {
			return nil
		}
	}
}

// dropped returns needs without the LSNs that a version at lsn serves.
func dropped(needs []pg.LSN, lsn pg.LSN) []pg.LSN {
	for len(needs) > 0 && needs[0] >= lsn {
		needs = needs[1:]
	}
	return needs
}

const (
	madeNothing = iota // the page does not exist, or the version is cut off
	madeImage          // or the marker of a pruned version
	madeAsIs           // the page cannot be reconstructed, so its chain is kept
)

// make reconstructs a page at an LSN where v is its newest version. If the result is madeImage, c.image replaces v.
func (c *collector) make(p *format.Prefix, at pg.LSN, v version) (int, error) {
	if VersionKind(v.value[0]) == KindMissing {
		return madeAsIs, nil // the marker applies if the fork later grows to include the page
	}
	if !c.visible(p, at, v.lsn) {
		return madeNothing, nil
	}
	if c.prunes(v) {
		c.image = prunedMarker(c.image, p, v.lsn)
		return madeImage, nil
	}
	key := p.PageKey()
	origin := originOf(v.value)
	err := c.pages.page(c.view, c.b, key, at, c.buf)
	var damage *DamagedError
	switch {
	case errors.Is(err, ErrNotFound):
		return madeNothing, nil
	case errors.As(err, &damage), errors.Is(err, ErrNotHere):
		return madeAsIs, nil
	case err != nil:
		return 0, err
	}
	if c.pages.version != v.lsn {
		return madeNothing, nil // v was cut off
	}
	c.image = appendSealedImage(c.image[:0], p, v.lsn, origin, c.buf, true)
	return madeImage, nil
}

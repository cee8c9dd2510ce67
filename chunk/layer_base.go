package chunk

import (
	"slices"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file selects the versions of a base layer, for both exports and merges. It holds no lock. A base layer has every
// version above its Lo. At and below Lo it has only those that reads need at a few moments: Lo itself, pins, fork
// points, and the LSN before each copy of a database.

// BaseUsage breaks down the size of a base layer by purpose, in bytes before block compression.
type BaseUsage struct {
	Total   int64
	History int64            // versions above Lo
	Moments map[pg.LSN]int64 // the others, by the newest moment that needs them

	// Of an expired lineage: the pages that its children still inherit, and their part of Total.
	InheritedPages, Inherited int64
}

// planBase fills in the moments below l.Lo that a base layer serves. have is the coverage of its input, and forks are
// the fork points of child lineages.
func (r *reader) planBase(l *Layer, have Coverage, progress *Progress, forks []pg.LSN) error {
	// The input may have pins that this store's horizon has not passed yet.
	for at := range pinSetOf(append(slices.Collect(have.pins.all), progress.Pins...)).all {
		if at < l.Lo && have.answers(at) && progress.Retains(at) {
			l.Leased = append(l.Leased, at)
		}
	}
	for _, at := range slices.Concat(forks, l.Leased) {
		if at < l.Lo {
			l.Pins = append(l.Pins, at)
		}
	}
	var dirs [][2]uint32
	lo, hi := branchRange(format.ClassCopy, l.Branch)
	if err := r.each(lo, hi, ^pg.LSN(0), func(p *format.Prefix, _ version) error {
		dirs = append(dirs, [2]uint32{p.Num(0), p.Num(1)})
		return nil
	}); err != nil {
		return err
	}
	for _, d := range dirs {
		copies, err := r.copies(l.Branch, d[0], d[1])
		if err != nil {
			return err
		}
		for _, c := range copies {
			if c-1 < l.Lo {
				l.Copies = append(l.Copies, LayerCopy{d[0], d[1], c - 1})
			}
		}
	}
	return nil
}

// shrinks lists the truncations, drops and copies of a fork at or below an LSN, newest first. Those that were
// garbage-collected are missing, which only makes a base layer keep more.
func (r *reader) shrinks(branch uint32, fork pg.RelFork, at pg.LSN) (list []sizeEntry, err error) {
	for at != 0 {
		e, err := r.sizeAt(branch, fork, at)
		if err != nil || e.lsn == 0 {
			return list, err
		}
		if e.link >= e.lsn {
			p := format.SizePrefix(branch, fork)
			return nil, r.corrupt(&p, e.lsn, format.ErrShape)
		}
		if e.shrinks() {
			list = append(list, e)
		}
		at = e.link
	}
	return list, nil
}

// baseFilter selects the versions of pages that a base layer keeps. A nil filter keeps all.
type baseFilter struct {
	l           *Layer
	pruner      *pruner
	marker      []byte // scratch
	listShrinks func(branch uint32, fork pg.RelFork, at pg.LSN) ([]sizeEntry, error)

	// Of the current fork, newest first. moments is empty before the first page.
	fork    pg.RelFork
	moments []pg.LSN
	shrinks []sizeEntry

	// Of the current page.
	block      uint32
	cutoff     pg.LSN
	inherited  bool   // a child inherits the page
	nextMoment int    // index of the first moment that the walk has not passed
	nextShrink int    // likewise for shrinks
	neededAt   pg.LSN // newest moment that needs older versions; 0 if none
}

// newBaseFilter makes the filter for a layer that planBase has completed. It fills in l.Usage as it goes.
func newBaseFilter(l *Layer, pruner *pruner, listShrinks func(branch uint32, fork pg.RelFork, at pg.LSN) ([]sizeEntry, error)) *baseFilter {
	l.Usage = &BaseUsage{Moments: map[pg.LSN]int64{}}
	return &baseFilter{l: l, pruner: pruner, listShrinks: listShrinks}
}

// start begins a walk down the versions of a page.
func (f *baseFilter) start(p *format.Prefix) (err error) {
	if f == nil {
		return nil
	}
	f.cutoff, err = f.pruner.cutoff(p)
	if err != nil {
		return err
	}
	f.inherited = f.pruner.forChild(f.cutoff)
	if f.inherited {
		f.l.Usage.InheritedPages++
	}
	fork, block := forkOf(p.PageKey())
	f.block, f.nextMoment, f.nextShrink, f.neededAt = block, 0, 0, 0
	if fork == f.fork && len(f.moments) > 0 {
		return nil
	}
	f.fork, f.moments = fork, append(append(f.moments[:0], f.l.Lo), f.l.Pins...)
	for _, c := range f.l.Copies {
		if c.Spc == fork.Spc && c.DB == fork.DB {
			f.moments = append(f.moments, c.At)
		}
	}
	slices.Sort(f.moments)
	slices.Reverse(f.moments)
	f.shrinks, err = f.listShrinks(f.l.Branch, fork, f.l.Lo)
	return err
}

// prune returns a version of the current page, or the marker that replaces it. The result is passed to keeps.
func (f *baseFilter) prune(p *format.Prefix, v version) version {
	if f == nil || v.lsn <= f.cutoff || v.lsn > f.l.Lo {
		return v
	}
	f.marker = prunedMarker(f.marker, p, v.lsn)
	return version{lsn: v.lsn, value: f.marker, lent: true}
}

// keeps reports whether the page's next older version belongs in the layer.
func (f *baseFilter) keeps(v version) bool {
	if f == nil {
		return true
	}
	usage, size := f.l.Usage, int64(len(v.value))
	if v.lsn > f.l.Lo {
		usage.Total += size
		usage.History += size
		return true
	}
	for f.descend(v.lsn) {
	}
	if f.neededAt == 0 {
		return false
	}
	usage.Total += size
	if v.lsn <= f.cutoff {
		moment := min(f.neededAt, f.cutoff)
		usage.Moments[moment] += size
		if f.inherited && moment == f.cutoff {
			usage.Inherited += size
		}
	}
	if isBase(v.value[0]) {
		f.neededAt = 0
	}
	return true
}

// descend passes the newest moment or shrink that lies above the version at lsn. It returns false if there is none. A
// read at the LSN of a shrink sees that shrink, and a copy may have an image at its own LSN.
func (f *baseFilter) descend(lsn pg.LSN) bool {
	var moment pg.LSN
	var shrink sizeEntry
	if f.nextMoment < len(f.moments) {
		moment = f.moments[f.nextMoment]
	}
	if f.nextShrink < len(f.shrinks) {
		shrink = f.shrinks[f.nextShrink]
	}
	switch {
	case moment != 0 && moment >= max(lsn, shrink.lsn):
		f.nextMoment++
		f.neededAt = max(f.neededAt, moment)
	case shrink.lsn > lsn:
		f.nextShrink++
		if shrink.left <= f.block || shrink.op == sizeCopy {
			f.neededAt = 0
		}
	default:
		return false
	}
	return true
}

// done reports whether the layer keeps none of the page's older versions.
func (f *baseFilter) done() bool {
	return f != nil && f.neededAt == 0 && f.nextMoment == len(f.moments)
}

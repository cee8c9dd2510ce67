// Package windows keeps a read of a page away from the tables and blocks that it does not need.
//
// Pebble positions all levels in a seek, and so loads a block of every table that has the page, however much newer than
// the read or older than the page's last image it is. A Set divides the WAL below an LSN into windows of growing width,
// each with an iterator that skips what lies outside. A read enters the next window only if its chain has not ended.
//
// Each window costs a seek. If a chain is expected to reach far back, the windows up to there are therefore read as one.
package windows

import (
	"github.com/cockroachdb/pebble/v2"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// Iterator is the subset of pebble.Iterator that the page store uses.
type Iterator interface {
	First() bool
	Next() bool
	NextPrefix() bool
	SeekGE(key []byte) bool
	SeekPrefixGE(key []byte) bool
	SeekLT(key []byte) bool
	SetBounds(lower, upper []byte)
	Valid() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	Error() error
	Close() error
}

// Width is the width of the first window; each further one reaches twice as far back. Each costs a seek in all levels,
// so narrower ones would trade blocks for CPU time.
const Width = 8 * format.PackBucket

const count = 10 // the last window has no lower bound

// Window is a range of WAL. Windows meet at the boundaries of buckets, so no pack lies in two.
type Window struct {
	// Iterator sees all page versions in the window. It also sees some others, which the caller must ignore.
	Iterator Iterator
	Start    pg.LSN // inclusive
	// Last is for the caller: the page that it moved the iterator to. It is zeroed when the position is lost.
	Last format.Prefix

	lo, hi format.Prefix // the iterator's bounds; zero if it has none
}

func (w *Window) close() {
	if w.Iterator != nil {
		w.Iterator.Close()
	}
}

// Set holds the windows below one LSN, newest first. It is not safe for concurrent use.
type Set struct {
	ceiling, width pg.LSN
	merged         format.Prefix // a page of the shard for which windows were merged, or zero
	windows        [count]Window
	spans          [count]Window // each covers the window of its index, and all newer ones
}

// Place arranges the windows for reads at or below an LSN. Iterators that suit it stay open. width is that of the first
// window, a multiple of format.PackBucket.
func (s *Set) Place(at, width pg.LSN) {
	if s.ceiling != format.UnitEnd(at) {
		s.place(at, width)
	}
}

func (s *Set) place(at, width pg.LSN) {
	s.Close()
	s.ceiling, s.width = format.UnitEnd(at), width
	for i, end := 0, format.BucketEnd(at); i < count-1 && width <= end; i, width = i+1, 2*width {
		s.windows[i].Start = end - width + 1
	}
}

// Merge notes that the iterator of the window that begins at start has come upon an older version of a page. If that is
// much older, a compaction has put the history in between into the same blocks, and a scan would step through them once
// for each window. These windows then become one, until a page of another shard is read. Merge may close iterators.
func (s *Set) Merge(p *format.Prefix, start, older pg.LSN) {
	if start-older <= s.width {
		return
	}
	first, last := s.index(start), s.index(older)
	for i := first; i <= last; i++ {
		s.windows[i].close()
		s.windows[i] = Window{Start: s.windows[last].Start}
	}
	s.merged = *p
}

// index returns the number of the window that covers an LSN.
func (s *Set) index(at pg.LSN) (i int) {
	for at < s.windows[i].Start {
		i++
	}
	return i
}

// Covers reports whether an LSN lies in a window.
func (s *Set) Covers(at pg.LSN) bool { return at <= s.ceiling }

// choose returns the window that covers an LSN, and its highest LSN. That is a span if the chain is expected to go on beyond it.
func (s *Set) choose(at, reach pg.LSN) (w *Window, top pg.LSN) {
	i, last := s.index(at), s.index(reach)
	if i < last {
		span := &s.spans[last]
		if span.Iterator == nil {
			span.Start = s.windows[last].Start
		}
		if at >= span.Start { // it may be older than a Merge
			return span, s.ceiling
		}
	}
	if i == 0 {
		return &s.windows[0], s.ceiling
	}
	return &s.windows[i], s.windows[i-1].Start - 1
}

// Enter returns a window that covers an LSN, ready for the page p and those that follow it before block end. reach is where
// their chains are expected to end. The iterator is a clone of base, which must be the same in all calls until Close.
func (s *Set) Enter(base Iterator, at, reach pg.LSN, p *format.Prefix, end pg.BlockNumber) (*Window, error) {
	if s.merged != (format.Prefix{}) && s.merged.Shard() != p.Shard() {
		s.place(s.ceiling, s.width)
	}
	w, top := s.choose(at, reach)
	if w.Iterator == nil {
		it, err := base.(*pebble.Iterator).Clone(pebble.CloneOptions{IterOptions: format.PagesIn(w.Start, top)})
		if err != nil {
			return nil, err
		}
		w.Iterator = it
	}
	// Without an upper bound, a seek goes on past all that the filter skips, and reads a block of unrelated pages. If
	// that block were corrupt, this page would be blamed.
	if p.Compare(&w.lo) < 0 || p.Compare(&w.hi) >= 0 {
		last := *p
		last.SetBlock(max(end, p.PageKey().Block+1) - 1)
		w.lo, w.hi, w.Last = *p, last.Next(), format.Prefix{}
		w.Iterator.SetBounds(w.lo[:], w.hi[:])
	}
	return w, nil
}

// reset removes the bounds, and reports whether the iterator can be used again.
func (w *Window) reset() bool {
	if w.hi == (format.Prefix{}) {
		return true
	}
	if w.Iterator.Error() != nil {
		return false
	}
	w.lo, w.hi = format.Prefix{}, format.Prefix{}
	w.Iterator.SetBounds(nil, nil)
	return true
}

// Reset ends a read, and reports whether the iterators can be used again.
func (s *Set) Reset() bool {
	for i := range count {
		if !s.windows[i].reset() || !s.spans[i].reset() {
			return false
		}
	}
	return true
}

// Close closes the iterators. The Set can then be placed again.
func (s *Set) Close() {
	for i := range count {
		s.windows[i].close()
		s.spans[i].close()
	}
	*s = Set{}
}

package mountserver

import "time"

// This file decides what a pass of the evictor does, and how it has ended. It does no I/O.

// evictAgainAfter is the pause after an eviction that has taken all it could, unless the base moves.
const evictAgainAfter = 10 * time.Second

// step is one action of a pass.
type step string

// Only the pages that were written before the base can be evicted. The three moves take it further and further.
const (
	moveToCheckpoint step = "move to the last checkpoint"
	moveToLastWrite  step = "move to the last write"
	movePastCopy     step = "move past the copy of a database"
	evictCold        step = "evict cold pages"
	evictHot         step = "evict hot pages"
	shrinkCache      step = "shrink the cache"
	endPass          step = "end the pass"
)

// sweepResult is how an eviction has ended.
type sweepResult int

const (
	notSwept sweepResult = iota
	freedEnough
	ranOut // of pages that it may take
	sweepFailed
)

// progress is what a pass has done so far.
type progress struct {
	last       step // empty at first
	move       step // the last one of the moves
	moveFailed bool
	reachedEnd bool        // of the WAL, by moveToLastWrite
	sweep      sweepResult // of the last eviction
	freed      int64       // by all of them
}

// situation is all that a decision depends on. Sizes are in bytes.
type situation struct {
	progress
	primary bool
	covered bool // the base is not earlier than any page that was written before the pass
	stuck   bool // the base can never move again

	percent     int64 // one percent of the limit, as in budget.share
	used        int64
	usedBefore  int64 // when the pass began
	unevictable int64 // what remained when the base last covered all written pages

	sinceRanOut time.Duration // since cold pages last ran out at this base
	usedThen    int64
}

func (s situation) above(share int64) bool { return s.used > share*s.percent }

// remaining leaves out what the server has written during the pass.
func (s situation) remaining() int64 { return min(s.usedBefore-s.freed, s.used) }

// nextStep returns what the pass does next. The first case that fits decides.
func (s situation) nextStep() step {
	switch {
	case s.last == "":
		return moveToCheckpoint // at any size, since it fetches few pages and lets the horizon advance
	case s.sweep == sweepFailed, s.last == shrinkCache:
		return endPass
	case s.last == evictHot && s.sweep == ranOut:
		return shrinkCache // its hot pages are all that is left to give up
	case s.last == evictHot:
		return endPass
	case s.last == s.move && s.above(evictAbove) && s.mayHaveColdPages():
		return evictCold // even if the move has failed, since the old base may allow some

	case s.move == moveToCheckpoint && s.mayMoveOn() && s.lastWritePays():
		return moveToLastWrite // little WAL can change many pages, as in a VACUUM
	case s.move != movePastCopy && s.mayMoveOn() && s.freed == 0:
		return movePastCopy // one record may be writing a whole database

	case s.sweep != ranOut, s.remaining() <= behindAbove*s.percent:
		return endPass // the working set can stay
	case s.covered:
		return evictHot // no move would make more cold pages evictable
	case !s.primary && s.freed == 0 && s.above(fullAbove):
		return evictHot // the server waits for space, whereas a primary exceeds its limit
	}
	return endPass
}

// mayHaveColdPages is false shortly after they ran out. Without a move of the base, only pages that were written since
// then can have become evictable.
func (s situation) mayHaveColdPages() bool {
	return s.sinceRanOut >= evictAgainAfter || s.used > s.usedThen+moveShare*s.percent
}

// mayMoveOn reports whether the base may pass the last checkpoint. That is not the rule, because the pages that are still
// dirty in the server's buffers must be fetched for it.
func (s situation) mayMoveOn() bool { return !s.moveFailed && s.above(tightAbove) }

// lastWritePays requires a primary's move to be able to free something, because it writes to the object store.
func (s situation) lastWritePays() bool {
	return !s.primary || s.used >= s.unevictable+moveShare*s.percent
}

// unevictableAfter returns the bytes that count as unevictable after the pass.
//
// A primary extends a relation with zero pages, and may keep their contents in its buffers until the next checkpoint. Zero
// pages have no LSN, so the base seems to cover them before it does. The count therefore rises only after a move to the
// last write.
func (s situation) unevictableAfter() int64 {
	switch {
	case !s.covered:
		return s.unevictable
	case s.primary && !s.reachedEnd:
		return min(s.unevictable, s.remaining())
	}
	return s.remaining()
}

// outcome returns how a pass has ended. The first case that fits decides.
func (s situation) outcome() outcome {
	switch {
	case s.stuck && s.freed == 0:
		return stranded // all that the last base allows is evicted
	case s.moveFailed, s.sweep == sweepFailed:
		return stalled
	case s.above(evictAbove) && s.freed == 0:
		return exhausted
	}
	return progressing
}

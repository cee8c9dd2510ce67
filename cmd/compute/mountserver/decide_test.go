package mountserver

import (
	"slices"
	"testing"
	"time"
)

// effect is what a step does to a mount whose limit is 100 bytes.
type effect struct {
	frees  int64
	covers bool
	fails  bool
}

// play takes the steps of a pass. Each kind of step has its effects in turn, and then none.
func play(s situation, effects map[step][]effect) (steps []step, _ outcome) {
	s.percent = 1
	s.usedBefore = s.used
	for s.last = s.nextStep(); s.last != endPass; s.last = s.nextStep() {
		steps = append(steps, s.last)
		var e effect
		if left := effects[s.last]; len(left) > 0 {
			e, effects[s.last] = left[0], left[1:]
		}
		switch s.last {
		case moveToCheckpoint, moveToLastWrite, movePastCopy:
			s.move, s.moveFailed = s.last, e.fails
			if e.covers {
				s.covered, s.sinceRanOut = true, time.Hour
			}
		case evictCold:
			s.swept(e, evictDownTo)
		case evictHot:
			s.swept(e, tightAbove)
		}
	}
	return steps, s.outcome()
}

func (s *situation) swept(e effect, aim int64) {
	s.used -= e.frees
	s.freed += e.frees
	switch {
	case e.fails:
		s.sweep = sweepFailed
	case s.used <= aim:
		s.sweep = freedEnough
	default:
		s.sweep, s.sinceRanOut, s.usedThen = ranOut, 0, s.used
	}
}

func TestStepsOfAPass(t *testing.T) {
	type effects = map[step][]effect
	covers, fails := []effect{{covers: true}}, []effect{{fails: true}}
	for name, c := range map[string]struct {
		at      situation
		effects effects
		want    []step // after the move to the last checkpoint
		outcome outcome
	}{
		"a small mount only follows the checkpoints": {
			situation{used: 60}, nil,
			nil, progressing,
		},
		"cold pages suffice": {
			situation{used: 90}, effects{evictCold: {{frees: 40}}},
			[]step{evictCold}, progressing,
		},
		"a mount that is not tight waits for a checkpoint": {
			situation{used: 70}, nil,
			[]step{evictCold}, exhausted,
		},
		"cold pages have just run out": {
			situation{used: 70, usedThen: 65}, nil,
			nil, exhausted,
		},
		"they ran out a while ago": {
			situation{used: 70, usedThen: 65, sinceRanOut: evictAgainAfter}, nil,
			[]step{evictCold}, exhausted,
		},
		"the mount has grown since they ran out": {
			situation{used: 70, usedThen: 64}, nil,
			[]step{evictCold}, exhausted,
		},
		"a tight mount moves to the last write": {
			situation{used: 75}, effects{moveToLastWrite: covers, evictCold: {{}, {frees: 25}}},
			[]step{evictCold, moveToLastWrite, evictCold}, progressing,
		},
		"a primary makes no move that would free little": {
			situation{used: 75, primary: true, unevictable: 71}, nil,
			[]step{evictCold, movePastCopy}, exhausted,
		},
		"a standby does": {
			situation{used: 75, unevictable: 71}, nil,
			[]step{evictCold, moveToLastWrite, movePastCopy}, exhausted,
		},
		"a database is being copied": {
			situation{used: 90}, effects{movePastCopy: covers, evictCold: {{}, {frees: 40}}},
			[]step{evictCold, moveToLastWrite, movePastCopy, evictCold}, progressing,
		},
		"hot pages stay while the rest fits": {
			situation{used: 90, covered: true}, effects{evictCold: {{frees: 10}}},
			[]step{evictCold, moveToLastWrite}, progressing,
		},
		"they go when it does not": {
			situation{used: 90, covered: true}, effects{evictCold: {{frees: 9}}, evictHot: {{frees: 11}}},
			[]step{evictCold, moveToLastWrite, evictHot}, progressing,
		},
		"the cache goes last": {
			situation{used: 90, covered: true}, nil,
			[]step{evictCold, moveToLastWrite, movePastCopy, evictHot, shrinkCache}, exhausted,
		},
		"the old base serves after a failed move": {
			situation{used: 75}, effects{moveToCheckpoint: fails, evictCold: {{frees: 1}}},
			[]step{evictCold}, stalled,
		},
		"a full primary keeps its hot pages in an outage": {
			situation{used: 120, primary: true}, effects{moveToCheckpoint: fails},
			[]step{evictCold}, stalled,
		},
		"a full standby gives them up": {
			situation{used: 89}, effects{moveToCheckpoint: fails, evictHot: {{frees: 19}}},
			[]step{evictCold, evictHot}, stalled,
		},
		"a failed eviction ends the pass": {
			situation{used: 90, covered: true}, effects{evictCold: fails},
			[]step{evictCold}, stalled,
		},
		"a small mount cannot move": {
			situation{used: 10}, effects{moveToCheckpoint: fails},
			nil, stalled,
		},
		"it never will": {
			situation{used: 10, stuck: true}, effects{moveToCheckpoint: fails},
			nil, stranded,
		},
		"its last base still frees space": {
			situation{used: 65, stuck: true}, effects{moveToCheckpoint: fails, evictCold: {{frees: 1}}},
			[]step{evictCold}, stalled,
		},
	} {
		steps, result := play(c.at, c.effects)
		if steps[0] != moveToCheckpoint || !slices.Equal(steps[1:], c.want) || result != c.outcome {
			t.Errorf("%s: %q with outcome %d, want %q with %d", name, steps, result, c.want, c.outcome)
		}
	}
}

// Each pass finds fewer new pages than would make a move pay, and none with an LSN.
func TestSlowGrowthByEmptyPagesMovesTheBase(t *testing.T) {
	var unevictable int64
	for used := int64(evictAbove); used <= behindAbove; used++ {
		s := situation{primary: true, covered: true, percent: 1, used: used, usedBefore: used, unevictable: unevictable}
		s.progress = progress{last: evictCold, move: moveToCheckpoint, sweep: ranOut}
		if s.nextStep() == moveToLastWrite {
			s.reachedEnd = true
			if got := s.unevictableAfter(); got != used {
				t.Errorf("%d %% remain after the move, but %d %% count as unevictable", used, got)
			}
			return
		}
		unevictable = s.unevictableAfter()
	}
	t.Error("the base has not moved")
}

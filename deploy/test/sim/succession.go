package sim

// This file judges take-overs by what the servers have confirmed to their clients.

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/compute/takeover"
	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
)

// checkTakeOvers runs after each event. A successor that has been followed becomes the primary. The server that it has
// replaced stays under observation for the rest of the script.
func (s *source) checkTakeOvers() {
	if s.managed != nil {
		s.managed.startDue()
		s.managed.check()
	}
	for _, t := range s.takeOvers {
		if t.successor == nil || !t.successor.followed.Load() {
			continue
		}
		if t.replaced == nil {
			t.succeed()
			s.ledger.fork(t.restore.Last)
			s.w.log.Info("SIM successor is followed", "id", t.id, "timeline", t.timeline, "after", describe(t.restore.Last))
		}
		if t.forgotten {
			continue
		}
		if t.givenBack.Load() {
			s.w.failf("take-over %s was given back, but its successor was followed", t.id)
		}
		t.checkNothingLost()
	}
}

// succeed puts the successor into the line of primaries. If no node has acknowledged it, a later one may be there already.
func (t *takeOver) succeed() {
	for _, later := range t.source.takeOvers {
		if later.replaced != nil && later.timeline > t.timeline {
			t.replaced, later.replaced = later.replaced, t.successor
			return
		}
	}
	t.replaced = t.source.current.Swap(t.successor)
}

// checkNothingLost examines the commits of the replaced server that the successor lacks.
func (t *takeOver) checkNothingLost() {
	inherited := t.restore.Last
	for c := t.replaced.Last(); ; c = c.Parent {
		for inherited.Number > c.Number {
			inherited = inherited.Parent
		}
		if c == inherited {
			return
		}
		standbys, _ := c.Acknowledged()
		if len(standbys) > 0 && t.source.ledger.hasCopy(c) && !t.mayLose(c) {
			t.source.w.failf("take-over %s has lost %s, which %s confirmed; its successor continues after %s, and it warned of %q",
				t.id, describe(c), strings.Join(standbys, " and "), describe(t.restore.Last), t.fence.Warnings)
		}
	}
}

// mayLose reports whether the operator has accepted the loss of a confirmed commit:
//
//   - A target gives up the commits before the fence, and after a warning also later ones.
//   - If a node is silent, the command names the setting that it relies on. The primary may have another by now.
func (t *takeOver) mayLose(c *simpg.Commit) bool {
	if t.target != nil {
		return !c.Time.After(t.fencedAt) || len(t.fence.Warnings) > 0
	}
	silent := slices.ContainsFunc(t.fence.Warnings, func(text string) bool { return strings.Contains(text, "did not confirm the fence") })
	return silent && t.fence.GetSetting() != t.replaced.Synchronous()
}

// The outcomes of take-overs. Only the first and the unattended ones are held to the full promise until the end of the script.
const (
	outcomeFollowed   = "followed"
	outcomeTarget     = "followed with a target"
	outcomeForgotten  = "followed but forgotten"
	outcomeUnattended = "unattended"
	outcomeUnused     = "not followed"
	outcomeRefused    = "refused"
	outcomeFailed     = "failed"
)

var outcomes = []string{outcomeFollowed, outcomeTarget, outcomeForgotten, outcomeUnattended, outcomeUnused, outcomeRefused, outcomeFailed}

func (t *takeOver) outcome() string {
	<-t.done
	_, wasLifted := errors.AsType[*takeover.LiftedError](t.err)
	switch {
	case wasLifted, pageapi.CodeOf(t.err) == pageapi.Unavailable:
		return outcomeFailed
	case t.err != nil:
		return outcomeRefused
	case t.replaced == nil:
		return outcomeUnused
	case t.target != nil:
		return outcomeTarget
	case t.forgotten:
		return outcomeForgotten
	}
	return outcomeFollowed
}

// tally counts take-overs by their outcomes.
type tally map[string]int

const tallyPrefix = "take-overs: "

func (t tally) String() string {
	var counts []string
	for _, outcome := range outcomes {
		if t[outcome] > 0 {
			counts = append(counts, fmt.Sprint(t[outcome], " ", outcome))
		}
	}
	if len(counts) == 0 {
		return "no take-overs"
	}
	return tallyPrefix + strings.Join(counts, ", ")
}

func (w *world) countTakeOvers() tally {
	counts := tally{}
	for _, s := range w.sources {
		for _, t := range s.takeOvers {
			counts[t.outcome()]++
		}
		if s.managed != nil {
			counts[outcomeUnattended] += s.managed.followed
		}
	}
	return counts
}

func (w *world) printTakeOvers(*arguments) []string { return []string{w.countTakeOvers().String()} }

package episode

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/wal/pg"
)

// This file examines the commits before and after a job, for a Search and for JobOf alike. They may be parts of it that do
// not repeat: its last and smaller batch, the update that marked the rows which it then deleted, or the delete of their
// parent.

const (
	// requestRows is so many rows of one table as a request rarely writes.
	requestRows = 10
	// quietFactor is how much longer than the wait for a batch the survey looks for its like. Then a rare request passes for
	// the last batch of at most one job in 500.
	quietFactor = 100
)

// ends is what belongs to a job, or may, without being like its members.
type ends struct {
	lastBatch *Transaction // nil if there is none, or if routine may be mistaken for it
	adjoining []Group      // the work that may have begun or finished the job, in commit order
}

// kind is what tells the neighbors of a job apart.
type kind struct {
	shape *Shape // without columns if the commit was not examined
	bulky bool   // it modified more rows than a request does
}

func kindOf(e *entry) kind {
	if e.shape == nil {
		return kind{e.writes, !e.small}
	}
	return kind{e.shape, !e.small || e.modified >= requestRows}
}

// survey is the harmful commits near the ends of a job.
type survey struct {
	reach         time.Duration // how far from an end it looks
	due           time.Duration // within this time after the end, another batch would keep the pace
	first, last   *entry
	before, after []*entry        // the nearest first
	counts        map[kind]int    // of both
	harmed        map[string]bool // the families that the job updates or deletes from
	deleted       map[string]bool // those that it deletes from
}

func newSurvey(job []*Transaction) *survey {
	extent := extentOf(job)
	s := &survey{
		due:    extent.slack(),
		counts: map[kind]int{}, harmed: map[string]bool{}, deleted: map[string]bool{},
	}
	previous := job[0]
	for _, t := range job {
		s.addTables(t)
		s.due = max(s.due, time.Duration(swing*float64(t.Time.Sub(previous.Time))))
		previous = t
	}
	if len(job) < minRepeats { // a single gap says little about the pace
		s.due = max(s.due, programPause)
	}
	s.reach = min(max(Nearby, quietFactor*s.due), steadyFor)
	return s
}

// findEnds takes the members of a job in commit order. Where the history cannot be read, it judges by the rest.
func findEnds(ctx context.Context, h Neighborhood, job []*Transaction) (found ends, err error) {
	s := newSurvey(job)
	if len(s.harmed) == 0 {
		return found, nil
	}
	known := shapes{}
	end := newTimeline(h, known, job[len(job)-1])
	s.last = end.origin
	s.after, err = s.read(ctx, end, Later)
	if err != nil {
		return found, err
	}
	follows := func(e *entry) bool { return distance(s.last, e) <= programPause }
	for _, e := range s.after { // the parent of the job's rows may have been marked too
		if follows(e) && s.isRare(e) {
			s.addTables(e.Transaction)
		}
	}
	start := newTimeline(h, known, job[0])
	s.first = start.origin
	s.before, err = s.read(ctx, start, Earlier)
	if err != nil {
		return found, err
	}

	adjoining := s.beginning()
	for _, e := range s.after {
		switch {
		case found.lastBatch == nil && s.isLastBatch(e):
			found.lastBatch = e.Transaction
		case s.isRare(e) && (follows(e) || s.mayBeBatch(e)):
			adjoining = append(adjoining, e)
		}
	}
	found.adjoining = groupByShape(adjoining)
	return found, nil
}

// hasLastBatch reports whether a result of findPairs has a last batch, and is a job together with that.
func hasLastBatch(ctx context.Context, h Neighborhood, pair *group) (bool, error) {
	a, b := pair.steps[0], pair.steps[1]
	found, err := findEnds(ctx, h, []*Transaction{a.Transaction, b.Transaction})
	if err != nil || found.lastBatch == nil {
		return false, err
	}
	return newGroup(a, b, &departure{Transaction: found.lastBatch}).isJob(), nil
}

func (s *survey) addTables(t *Transaction) {
	for _, e := range t.Effects {
		if e.Verb.harms() {
			s.harmed[e.Family] = true
		}
		if e.Verb == Delete {
			s.deleted[e.Family] = true
		}
	}
}

// read returns and counts the harmful commits on one side. It examines the nearest ones that harm the job's tables.
func (s *survey) read(ctx context.Context, l *timeline, d Direction) (list []*entry, _ error) {
	err := l.walk(ctx, l.origin, d, s.reach, nearListed, func(e *entry) (bool, error) {
		if e.Standing == Undo { // no job crosses one
			return false, nil
		}
		if len(e.writes.Writes) == 0 || !e.has(Verb.harms) {
			return true, nil
		}
		related := e.hasEffect(func(effect Effect) bool { return effect.Verb.harms() && s.harmed[effect.Family] })
		if related && l.examined < nearExamined {
			if err := l.findShapes(ctx, d, l.origin); err != nil {
				return false, err
			}
			if err := l.examine(ctx, d, e); err != nil {
				return false, err
			}
		}
		if related && e.small && e.shape == nil { // nothing tells it from the requests
			return true, nil
		}
		list = append(list, e)
		s.counts[kindOf(e)]++
		return true, nil
	})
	if errors.Is(err, ErrLimit) {
		return list, nil
	}
	return list, err
}

func (s *survey) isRare(e *entry) bool { return s.counts[kindOf(e)] < minRepeats }

// beginning returns the earlier commits that may have begun the job, in commit order. There are two kinds:
//
//   - It is rare, and directly precedes the job.
//   - It may have marked the rows of a table, and is no ordinary request. Only the latest such kind counts for each table.
func (s *survey) beginning() (list []*entry) {
	markers := map[string]kind{} // by family
	for _, e := range s.before {
		begins := s.isRare(e) && distance(s.first, e) <= programPause
		family := s.markedBy(e)
		if family != "" && (s.isRare(e) || kindOf(e).bulky) {
			if _, found := markers[family]; !found {
				markers[family] = kindOf(e)
			}
			begins = begins || markers[family] == kindOf(e)
		}
		if begins {
			list = append(list, e)
		}
	}
	slices.Reverse(list)
	return list
}

// markedBy returns a family that the job deletes from, and that a commit updated shortly before, or "". A commit that
// inserts into such a family marks nothing.
func (s *survey) markedBy(e *entry) (family string) {
	if distance(s.first, e) > Nearby {
		return ""
	}
	for _, effect := range e.Effects {
		switch {
		case !s.deleted[effect.Family]:
		case effect.Verb == Insert:
			return ""
		case effect.Verb == Update:
			family = effect.Family
		}
	}
	return family
}

// mayBeBatch reports whether a later commit is a smaller one with a write of the job's batches. A repair is no smaller.
func (s *survey) mayBeBatch(e *entry) bool {
	if distance(s.last, e) > max(Nearby, s.due) {
		return false
	}
	if s.last.small || e.rows() >= s.last.rows() || !e.writes.sharesWrite(s.last.writes) {
		return false
	}
	return kindOf(e).bulky || e.shape == s.last.shape
}

// isLastBatch reports whether a later commit is the job's last batch. It is small, has the shape of the batches, comes at
// their pace, and is the only one of its kind. So among alike requests, only its rows can tell it.
func (s *survey) isLastBatch(e *entry) bool {
	return s.mayBeBatch(e) && e.small && e.examined && e.shape == s.last.shape && s.counts[kindOf(e)] == 1 && distance(s.last, e) <= s.due
}

func groupByShape(entries []*entry) (groups []Group) {
	index := map[*Shape]int{}
	for _, e := range entries {
		shape := kindOf(e).shape
		if _, ok := index[shape]; !ok {
			index[shape] = len(groups)
			groups = append(groups, Group{Shape: *shape})
		}
		g := &groups[index[shape]]
		g.Commits = append(g.Commits, e.Transaction)
	}
	return groups
}

// CommitsOf returns the transactions of some groups in commit order.
func CommitsOf(groups []Group) (all []*Transaction) {
	for _, g := range groups {
		all = append(all, g.Commits...)
	}
	slices.SortFunc(all, compareCommits)
	return all
}

// without removes some transactions from groups, and then the empty groups.
func without(groups []Group, removed []*Transaction) (rest []Group) {
	ends := map[pg.LSN]bool{}
	for _, t := range removed {
		ends[t.End] = true
	}
	for _, g := range groups {
		g.Commits = slices.DeleteFunc(slices.Clone(g.Commits), func(t *Transaction) bool { return ends[t.End] })
		if len(g.Commits) > 0 {
			rest = append(rest, g)
		}
	}
	return rest
}

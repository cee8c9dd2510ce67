package changelist

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/rows/incident/episode"
)

// This file relates a candidate to other work on its tables. Its neighbors are the other candidates that wrote one of
// them: a later one may continue the same accident, or be its repair by hand. Such a repair can also be the only
// candidate, if the accident preceded the span or did not stand out. Its undo would then bring the accident back.

// Neighbor is another incident of the list that wrote one of the same tables.
type Neighbor struct {
	Summary string    `json:"summary"`
	Time    time.Time `json:"time"`
	Show    string    `json:"show"`
}

// relationsOf returns the full names of the relations that an episode wrote or changed, other than catalogs.
func relationsOf(e *episode.Episode) map[string]bool {
	names := map[string]bool{}
	for _, m := range e.Members {
		for _, effect := range m.Effects {
			if !names[effect.Object] && !strings.Contains(effect.Object, "pg_catalog.") {
				names[effect.Object] = true
			}
		}
	}
	return names
}

func intersect(a, b map[string]bool) bool {
	for name := range a {
		if b[name] {
			return true
		}
	}
	return false
}

// findNeighbors names the listed neighbors of each listed candidate, and counts the others.
func (l *List) findNeighbors() {
	if len(l.candidates) < 2 {
		return
	}
	relations := map[*Incident]map[string]bool{}
	for _, i := range l.candidates {
		relations[i] = relationsOf(i.episode)
	}
	for _, other := range byTime(l.candidates) {
		listed := slices.Contains(l.Incidents, other)
		for _, i := range l.Incidents {
			switch {
			case i == other, !intersect(relations[i], relations[other]):
			case listed:
				i.Neighbors = append(i.Neighbors, Neighbor{Summary: other.Summary, Time: other.Time, Show: other.Show})
			default:
				i.OmittedNeighbors++
			}
		}
	}
}

// earlierCandidate describes the latest candidate in one of an episode's tables that began before the span, and at most a
// day before the episode. It returns "" if there is none.
func (f *findings) earlierCandidate(ctx context.Context, e *episode.Episode) (string, error) {
	since := e.First.Add(-day)
	if since.Before(f.earliest.FromTime) { // older history is missing, or too costly to read
		since = f.earliest.FromTime
	}
	tables := relationsOf(e)
	if len(tables) == 0 || f.earliest.From >= f.list.From || !since.Before(f.list.FromTime) {
		return "", nil
	}
	candidates, err := f.candidatesSince(ctx, since, func(t *episode.Transaction) bool {
		return t.End <= f.list.From && slices.ContainsFunc(t.Effects, func(effect episode.Effect) bool { return tables[effect.Object] })
	})
	if err != nil && !isUnreadable(err) { // no lease protects the history before the span
		return "", err
	}
	if len(candidates) == 0 {
		return "", nil
	}
	latest := byTime(candidates)[len(candidates)-1]
	if latest.Count == 1 {
		return fmt.Sprintf("transaction %d of %s", latest.members[0].XID, toSecond(latest.Time)), nil
	}
	return fmt.Sprintf("%d transactions from %s", latest.Count, toSecond(latest.Time)), nil
}

// candidatesSince repeats the search from an earlier time, and returns the candidates that have a wanted member. The end
// of the span stays, since only later traffic shows that a job has ended.
func (f *findings) candidatesSince(ctx context.Context, since time.Time, wanted func(*episode.Transaction) bool) ([]*Incident, error) {
	before, err := f.Preceding(ctx, f.Source.Pages, f.list.Span, since)
	if err != nil {
		return nil, err
	}
	wider, err := Notable(ctx, f.Source.Pages, before, MinRows, func(int, int) {})
	if err != nil {
		return nil, err
	}
	wider.To = f.list.To
	wider.ToTime = f.list.ToTime
	wider.noted = append(wider.noted, f.notes...)
	wider.Transactions = append(wider.Transactions, f.list.Transactions...)
	found, err := f.searchBy(ctx, wider, func(s *episode.Search, ctx context.Context) (*episode.Result, error) {
		s.Wanted = wanted
		return s.Find(ctx)
	})
	if err != nil {
		return nil, err
	}
	return found.candidates(ctx)
}

// Previous implements episode.History, and keeps the transactions with notes for repairedLoss.
func (f *findings) Previous(ctx context.Context) (*episode.Period, error) {
	p, err := f.history.Previous(ctx)
	if p != nil {
		f.allNotes = append(f.allNotes, p.Notes...)
	}
	return p, err
}

// repairs maps a loss to the kind of write that makes up for it.
var repairs = map[episode.Verb]episode.Verb{
	episode.Update:   episode.Update,
	episode.Delete:   episode.Insert,
	episode.Truncate: episode.Insert,
	episode.Drop:     episode.Insert,
}

// repairedLoss describes earlier work that a candidate may have repaired, or returns "". That is an unusual run, or the
// latest mass change or loss of a table, if the candidate has the kind of write that makes up for it. Unlike
// earlierCandidate, it finds losses that do not stand out, and reads nothing.
func (f *findings) repairedLoss(i *Incident) string {
	e := i.episode
	if sum := i.sum(); e.Worst >= episode.Retype || sum.Deleted > sum.Inserted { // it has a loss of its own
		return ""
	}
	makesUpFor := func(loss episode.Activity) bool {
		verb, ok := repairs[loss.Verb]
		return ok && e.Counts[episode.Activity{Database: loss.Database, Family: loss.Family, Verb: verb}] > 0
	}
	routine := f.routineActivities()
	isRepaired := func(loss episode.Effect) bool {
		large := loss.Rows >= MinRows || loss.Verb >= episode.Retype
		// A purge can delete too much and still pass for routine. Then its repair does nothing but insert.
		return large && makesUpFor(loss.Activity) && (!routine[loss.Activity] || e.Modified == 0)
	}
	var latest *episode.Transaction
	for _, t := range f.allNotes {
		if t.Standing != episode.InEffect || t.End > e.Start || (latest != nil && t.End < latest.End) {
			continue
		}
		if slices.ContainsFunc(t.Effects, isRepaired) {
			latest = t
		}
	}
	if latest != nil {
		return fmt.Sprintf("transaction %d of %s", latest.XID, toSecond(latest.Time))
	}
	for _, r := range f.Runs {
		if r.End <= e.Start && makesUpFor(r.Activity) {
			return fmt.Sprintf("%d small transactions from %s", r.Count, toSecond(r.First))
		}
	}
	return ""
}

// routineActivities returns the activities of the span's routine transactions with notes.
func (f *findings) routineActivities() map[episode.Activity]bool {
	activities := map[episode.Activity]bool{}
	for _, t := range f.allNotes {
		if !f.Routine[t.End] {
			continue
		}
		for _, e := range t.Effects {
			activities[e.Activity] = true
		}
	}
	return activities
}

package changelist

import "everpage/cmd/rows/schema/objects"

import "everpage/pageapi"

import (
	"cmp"
	"context"
	"fmt"
	"slices"
)

// This file chooses the episodes that a list presents. A candidate is an episode that is still in effect. Intended work
// looks like an accident in the WAL, so no candidate is preferred: a list has the latest and the largest ones, and counts
// the rest.

const (
	// candidatesShown is the number of candidates that fit on a screen with their commands.
	candidatesShown = 5
	// maxIncidents bounds the incidents of JSON. Each takes an outline, which reads the catalogs whole if it has DDL.
	maxIncidents = 10
	// maxDoubtful bounds, for the same reason, the outlines that tell harmless DDL from a lost definition.
	maxDoubtful = 16
)

// Reader is whom a list is annotated for.
type Reader int

// The values of Reader.
const (
	Person           Reader = iota // gets the candidates of one screen, and an undo only if there is no choice to make
	Program                        // gets more candidates, each with its undo, and the episodes that have been undone
	PersonWithPeriod               // is like Person, but has chosen the span, and gets all its candidates
)

// Annotate labels a list as MarkRoutine does, and adds its incidents, its runs, and the commands of the first incident.
func (a *Advisor) Annotate(ctx context.Context, l *List, reader Reader) error {
	f, err := a.search(ctx, l)
	if err != nil {
		return err
	}
	candidates, err := f.candidates(ctx)
	if err != nil {
		return err
	}
	l.candidates = candidates
	l.known = f.Known
	l.Routine = f.routine(l)
	l.unlisted = l.countUnlisted()

	limit := candidatesShown
	switch reader {
	case Program:
		limit = maxIncidents
	case PersonWithPeriod:
		limit = len(candidates)
	}
	l.Incidents = latestAndLargest(candidates, limit)
	l.OmittedIncidents = len(candidates) - len(l.Incidents)
	for _, e := range f.Episodes {
		if reader == Program && !e.InEffect() && len(l.Incidents) < limit {
			l.Incidents = append(l.Incidents, f.newIncident(e))
		}
	}
	for _, i := range l.Incidents {
		if err := f.complete(ctx, i, reader == Program || len(candidates) == 1); err != nil {
			return err
		}
		if i.Kind == "run" {
			l.Runs = append(l.Runs, i)
		}
	}
	l.findNeighbors()
	f.addOtherRuns(l)
	if len(candidates) > 0 {
		l.Next = l.Incidents[0].commands()
	}
	return ctx.Err()
}

// candidates returns the incidents of the episodes in effect, the largest loss first.
//
// An episode is Doubtful if its only sign of harm is DDL that may have replaced a definition. It is a candidate unless its
// outline shows that nothing was lost, as by a GRANT.
func (f *findings) candidates(ctx context.Context) ([]*Incident, error) {
	var all []*Incident
	for _, e := range f.Episodes {
		if e.InEffect() {
			all = append(all, f.newIncident(e))
		}
	}
	excluded := map[*Incident]bool{}
	doubtful := 0
	for _, i := range slices.Backward(byTime(all)) {
		if !i.episode.Doubtful() {
			continue
		}
		doubtful++
		if doubtful == maxDoubtful+1 {
			const format = "only the last %d changes of definitions were examined; --to %s examines the earlier ones"
			f.list.Notes = append(f.list.Notes, fmt.Sprintf(format, maxDoubtful, i.episode.End))
		}
		if doubtful > maxDoubtful {
			excluded[i] = true
			continue
		}
		if err := f.addCommands(ctx, i, true); err != nil {
			return nil, err
		}
		excluded[i] = i.keptAllDefinitions() || i.completesCreation()
	}
	return slices.DeleteFunc(all, func(i *Incident) bool { return excluded[i] }), nil
}

// keptAllDefinitions reports whether an outline has shown that no object, privilege or definition was lost.
func (i *Incident) keptAllDefinitions() bool {
	return i.objects != nil && !i.objects.Restores() && len(i.objects.Redefined) == 0
}

// completesCreation recognizes the transaction by which "everpage primary --create" drops its own temporary role.
func (i *Incident) completesCreation() bool {
	return i.objects != nil && i.Count == 1 && slices.Equal(objects.Labels(i.objects.Destroyed), []string{"role " + pageapi.SeedRole})
}

// byTime returns incidents in the order of their last commits.
func byTime(incidents []*Incident) []*Incident {
	return slices.SortedFunc(slices.Values(incidents), func(a, b *Incident) int { return cmp.Compare(a.episode.End, b.episode.End) })
}

// latestAndLargest takes the latest and the largest candidates in turn, up to a limit. Both the argument and the result
// have the largest loss first.
func latestAndLargest(largest []*Incident, limit int) []*Incident {
	latest := byTime(largest)
	slices.Reverse(latest)
	taken := takeInTurn(limit, latest, largest)
	chosen := []*Incident{}
	for _, i := range largest {
		if taken[i] {
			chosen = append(chosen, i)
		}
	}
	return chosen
}

// takeInTurn collects the first element of each ranking, then the second ones, and so on, until it has limit elements.
func takeInTurn[T comparable](limit int, rankings ...[]T) map[T]bool {
	longest := 0
	for _, ranking := range rankings {
		longest = max(longest, len(ranking))
	}
	taken := map[T]bool{}
	for rank := range longest {
		for _, ranking := range rankings {
			if rank < len(ranking) && len(taken) < limit {
				taken[ranking[rank]] = true
			}
		}
	}
	return taken
}

// countUnlisted counts the members of candidates that are too small to be among the list's transactions.
func (l *List) countUnlisted() (n int) {
	for _, i := range l.candidates {
		for _, t := range i.members {
			if l.index(t.End) < 0 {
				n++
			}
		}
	}
	return n
}

// commands returns the command that shows an incident, and the one that reverts it if that is known.
func (i *Incident) commands() []string {
	switch {
	case i.Command == "":
		return []string{i.Show}
	case i.State == Refused:
		return []string{i.Command}
	}
	return []string{i.Show, i.Command}
}

package changelist

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/rows/incident/episode"
	"everpage/wal/pg"
)

// This file words what the search could not tell about a candidate, or about the job of a seed.

const (
	// These apply to Episode.Normal, the estimated number of routine transactions among the members.
	probablyMixed = 0.5  // it rounds to one
	possiblyMixed = 0.05 // one in twenty such selections has one

	// A job may still be running if it has been silent for at most silentGaps of its average gaps, which a random pace
	// exceeds once in twenty times, or for as long as a program may stall.
	silentGaps = 3
	jobStall   = 5 * time.Second

	// groupsNamed is how many shapes fit a sentence.
	groupsNamed = 3
)

func exactnessOf(e *episode.Episode) Exactness {
	if e.Normal >= possiblyMixed || e.Estimated {
		return Inexact
	}
	return Exact
}

// caveats describes how the members of an episode may differ from an accident.
func (f *findings) caveats(e *episode.Episode) (notes []string) {
	switch {
	case e.Normal >= probablyMixed && e.Run != nil:
		notes = append(notes, fmt.Sprintf("this also selects about %.0f routine transactions that look alike; --touching with --matching can exclude them", e.Normal))
	case exactnessOf(e) == Inexact:
		notes = append(notes, "routine transactions look like its small ones, so the selection may be inexact; check its rows")
	}
	if groups := slices.Concat(e.Adjoining, e.LeftOut); len(groups) > 0 {
		notes = append(notes, "this leaves out transactions that may belong to it: "+describeGroups(groups, episode.Shape{}))
	}
	if len(e.Unwanted) > 0 {
		notes = append(notes, "this leaves out the rest of that work, which did not write to the table: "+describeGroups(e.Unwanted, episode.Shape{}))
	}
	pause := max(jobStall, silentGaps*e.Last.Sub(e.First)/time.Duration(e.Count))
	switch {
	case e.Cut:
		notes = append(notes, "the job may have begun before the searched span; an earlier --from finds all of it")
	case e.Job && f.list.ToTime.Sub(e.Last) <= pause:
		notes = append(notes, "the job lasts to the end of the searched span, so it may still be running")
	}
	return notes
}

// doubts describes why a candidate may be intended. That goes without saying where the user chooses among several.
func (f *findings) doubts(i *Incident) (notes []string) {
	if i.repaired != "" {
		notes = append(notes, "this may be a repair by hand after "+i.repaired+"; if so, its undo brings that damage back")
	}
	switch e := i.episode; {
	case !e.Known:
		notes = append(notes, "the history is too short to tell routine, so this may be intended, or lack small transactions")
	case f.Known-f.list.ToTime.Sub(e.First) < day: // f.Known is the length of the history that was read
		notes = append(notes, "less than a day of history precedes it, so it may be a daily job")
	}
	return notes
}

// describeGroups names the shapes of the first groups, each with its transactions or one of them.
func describeGroups(groups []episode.Group, known episode.Shape) string {
	var phrases []string
	for _, g := range groups[:min(len(groups), groupsNamed)] {
		which := fmt.Sprint("transaction ", g.Commits[0].XID)
		if len(g.Commits) == 2 {
			which = fmt.Sprintf("transactions %d and %d", g.Commits[0].XID, g.Commits[1].XID)
		} else if len(g.Commits) > 2 {
			which = fmt.Sprintf("%d transactions such as %d", len(g.Commits), g.Commits[0].XID)
		}
		phrases = append(phrases, pg.Text(g.Shape.Beside(known))+" in "+which)
	}
	if len(groups) > groupsNamed {
		phrases = append(phrases, fmt.Sprintf("and %d more kinds", len(groups)-groupsNamed))
	}
	return strings.Join(phrases, "; ")
}

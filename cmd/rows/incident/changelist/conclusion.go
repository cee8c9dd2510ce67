package changelist

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
	"everpage/cmd/rows/undo/report"
)

// This file writes the last part of a terminal's output: the candidates, or the ways to look further. A command is on a
// line of its own, and is never shortened.

// shortHistory is the length of history in which not even hourly work has recurred.
const shortHistory = time.Hour

func (l *List) conclusion() []string {
	switch len(l.candidates) {
	case 0:
		return l.withoutCandidates()
	case 1:
		return l.onlyCandidate(l.candidates[0])
	}
	return l.severalCandidates()
}

func (l *List) withoutCandidates() []string {
	finding := "Nothing stands out as an accident."
	if l.known < shortHistory {
		finding = "Nothing stands out as an accident, but the history is too short to tell what is routine."
	}
	look := `"everpage changes TABLE" lists small transactions too.`
	if l.ofTable {
		look = `"everpage changes --xid XID" shows the rows of a transaction, and the command that undoes it.`
	}
	return []string{finding, look, `"everpage row history TABLE COLUMN=VALUE" and "everpage diff TABLE --from TIME" show what happened to rows.`}
}

// onlyCandidate ends with the undo, unless the candidate may be the repair of something else.
func (l *List) onlyCandidate(i *Incident) []string {
	heading := "Candidate: "
	if i.Count > 1 || l.index(i.episode.End) < 0 { // the table does not tell its time
		heading = "Candidate from " + toSecond(i.Time) + ": "
	}
	lines := l.paragraph(heading + i.headline())
	for _, note := range i.notes {
		lines = append(lines, wrap("note: "+rowout.Escape(note))...)
	}
	if i.repaired != "" {
		return append(lines, "This shows its values, and its undo:", commandLine(i.Show))
	}
	for _, choice := range i.Choices {
		lines = append(lines, wrap("choice: "+rowout.Escape(choice.Description))...)
	}
	lines = append(lines, "Next:")
	for _, command := range i.commands() {
		lines = append(lines, commandLine(command))
	}
	return lines
}

// severalCandidates numbers the listed candidates in the order in which they began, and has no undo.
func (l *List) severalCandidates() []string {
	listed := slices.Clone(l.Incidents[:len(l.candidates)-l.OmittedIncidents]) // without the undone ones
	slices.SortFunc(listed, func(a, b *Incident) int { return cmp.Compare(a.episode.Start, b.episode.Start) })

	count := fmt.Sprint(len(listed))
	if l.OmittedIncidents > 0 {
		count += fmt.Sprint(" of ", len(l.candidates))
	}
	lines := []string{count + " candidates, by time. Each command shows the values of one, and its undo:"}
	for n, i := range listed {
		lines = append(lines, l.paragraph(fmt.Sprintf("%d. %s  %s", n+1, toSecond(i.Time), i.headline()))...)
		if notes := slices.Concat(i.Labels(), i.caveats); len(notes) > 0 {
			lines = append(lines, l.paragraph("  note: "+strings.Join(notes, "; "))...)
		}
		lines = append(lines, commandLine(i.Show))
	}
	if groups := neighborhoods(listed); len(groups) > 0 {
		lines = append(lines, wrap("Same tables: "+strings.Join(groups, "; ")+". A later one may continue an earlier one, or repair it.")...)
	}
	narrow := `Narrow them with "everpage changes TABLE", --from TIME or --to TIME.`
	if l.ofTable {
		narrow = "Narrow them with --from TIME or --to TIME."
	}
	if l.OmittedIncidents > 0 {
		narrow = fmt.Sprintf("These are the latest and the largest; %d left out. --from TIME or --to TIME lists all of a period.", l.OmittedIncidents)
	}
	lines = append(lines, wrap(narrow)...)
	return append(lines, `Repeat --xid or --episode to select several. "everpage row history TABLE COLUMN=VALUE" starts from a damaged row.`)
}

// neighborhoods returns a phrase such as "1, 3 and 4" for each candidate and its neighbors, without repetitions.
func neighborhoods(listed []*Incident) (phrases []string) {
	for _, i := range listed {
		var parts []string
		for n, other := range listed {
			if other == i || slices.ContainsFunc(i.Neighbors, func(near Neighbor) bool { return near.Show == other.Show }) {
				parts = append(parts, fmt.Sprint(n+1))
			}
		}
		if i.OmittedNeighbors > 0 {
			parts = append(parts, fmt.Sprintf("%d of those left out", i.OmittedNeighbors))
		}
		last := len(parts) - 1
		phrase := strings.Join(parts[:last], ", ") + " and " + parts[last]
		if last > 0 && !slices.Contains(phrases, phrase) {
			phrases = append(phrases, phrase)
		}
	}
	return phrases
}

// headline is an incident's summary, with the sizes that this does not tell.
func (i *Incident) headline() string {
	text := i.Summary
	if i.episode.Worst >= episode.Truncate && i.LostRows > 0 {
		text = fmt.Sprintf("about %s affected; %s", report.CountRows(i.LostRows), text)
	}
	if i.Count > 1 {
		text = fmt.Sprintf("%d transactions: %s", i.Count, text)
	}
	return text
}

func commandLine(command string) string { return "  " + rowout.Escape(command) }

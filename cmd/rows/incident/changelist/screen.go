package changelist

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/episode"
)

// This file lays out a list for a terminal. "everpage changes" calls FitScreen before Print unless the user gives
// --limit.

// The size of a screen leaves room for the prompts in a terminal of 24 lines.
const (
	screenLines   = 20
	screenColumns = 120

	maxParagraphLines = 3 // of a candidate's summary, so that its notes and commands fit too
	minOfTable        = 5 // transactions that the list of one table keeps, since they are what the user asked for
)

// FitScreen shortens the list until Print fills one screen. It omits routine, then other transactions, the ends of
// summaries, and the commands of all runs but one. Candidates and their notes stay in any case.
//
// It can be called again after descriptions have changed.
func (l *List) FitScreen() {
	l.fitted = true
	l.paragraphLines = maxParagraphLines
	least := minOfTable
	if !l.ofTable {
		least = 0
		l.Transactions = slices.DeleteFunc(l.Transactions, func(t Transaction) bool { return t.Routine })
		l.dropRepetitions()
	}
	l.Limit(screenLines)
	for len(l.Transactions) > least && len(l.layout("")) > screenLines {
		l.Limit(len(l.Transactions) - 1)
	}
	for l.paragraphLines > 1 && len(l.layout("")) > screenLines {
		l.paragraphLines--
	}
	for len(l.runCommands) > 1 && len(l.layout("")) > screenLines {
		l.runCommands = l.runCommands[:len(l.runCommands)-1]
	}
}

// dropRepetitions leaves to the table only the transactions of no candidate, if there are several.
func (l *List) dropRepetitions() {
	if len(l.candidates) < 2 {
		return
	}
	before := len(l.Transactions)
	l.Transactions = slices.DeleteFunc(l.Transactions, func(t Transaction) bool {
		return slices.ContainsFunc(l.candidates, func(i *Incident) bool { return i.includes(t.Commit) })
	})
	l.unlisted += before - len(l.Transactions)
}

// Print writes the list for a terminal, with the candidates last.
func (l *List) Print(w io.Writer, title string) error {
	_, err := io.WriteString(w, strings.Join(l.layout(title), "\n")+"\n")
	return err
}

// layout returns all lines of the output: the title, the table of transactions, a line each for the routine and for the
// runs that belong to no episode, the commands of those, the remarks, and the conclusion.
func (l *List) layout(title string) []string {
	count := len(l.Transactions) + l.Omitted
	if l.fitted && !l.ofTable { // the title is then about unusual transactions of any size
		count += l.unlisted
	}
	lines := []string{l.clip(fmt.Sprintf("%s %s: %d", rowout.Escape(title), l.Span, count))}
	lines = append(lines, l.table()...)
	if l.Omitted > 0 {
		lines = append(lines, fmt.Sprintf("(%d not shown; use --limit, --from and --to, -o csv or -o json)", l.Omitted))
	}
	if len(l.Routine) > 0 {
		label := "Routine: "
		if l.known < episode.ShortHistory {
			label = "Frequent: "
		}
		lines = append(lines, l.clip(label+rowout.Escape(strings.Join(l.Routine, "; "))))
	}
	var runs []string
	for _, run := range l.otherRuns {
		runs = append(runs, run.Summary)
	}
	if len(runs) > 0 {
		lines = append(lines, l.clip("New, but like normal work: "+rowout.Escape(strings.Join(runs, "; "))))
	}
	for _, command := range l.runCommands {
		lines = append(lines, commandLine(command))
	}
	if len(l.runCommands) > 0 {
		lines = append(lines, `note: --touching selects the normal work of that time too; "everpage row history" can tell a job from it`)
	}
	for _, remark := range l.remarks() {
		lines = append(lines, wrap(remark)...)
	}
	return slices.Concat(lines, []string{""}, l.conclusion())
}

// table returns a header and the lines of each transaction, of which only the first has its time and ID.
func (l *List) table() (lines []string) {
	timeWidth, xidWidth := 0, len("XID")
	for _, t := range l.Transactions {
		timeWidth = max(timeWidth, len(toSecond(t.Time)))
		xidWidth = max(xidWidth, len(fmt.Sprint(t.XID)))
	}
	heading := "CHANGES"
	if l.fitted && !l.ofTable && len(l.candidates) > 1 {
		heading = "CHANGES OTHER THAN THE CANDIDATES"
	}
	add := func(at, xid, text string) {
		lines = append(lines, l.clip(fmt.Sprintf("%-*s  %-*s  %s", timeWidth, at, xidWidth, xid, rowout.Escape(text))))
	}
	for n, t := range l.Transactions {
		if n == 0 {
			add("TIME", "XID", heading)
		}
		at, xid := toSecond(t.Time), fmt.Sprint(t.XID)
		for _, text := range t.lines() {
			add(at, xid, text)
			at, xid = "", ""
		}
	}
	return lines
}

// paragraph escapes and wraps a text, and clips its end if the list is to fit a screen.
func (l *List) paragraph(text string) []string {
	lines := wrap(rowout.Escape(text))
	if !l.fitted || len(lines) <= l.paragraphLines {
		return lines
	}
	last := l.paragraphLines - 1
	return append(lines[:last], l.clip(lines[last]+" "+strings.TrimSpace(lines[last+1])))
}

// clip shortens a line to the screen's width, if the list is to fit one.
func (l *List) clip(line string) string {
	if !l.fitted || utf8.RuneCountInString(line) <= screenColumns {
		return line
	}
	return string([]rune(line)[:screenColumns-3]) + "..."
}

// wrap breaks a text at spaces, and indents the following lines.
func wrap(text string) []string {
	words := strings.Split(text, " ")
	lines := []string{words[0]}
	for _, word := range words[1:] {
		last := &lines[len(lines)-1]
		if utf8.RuneCountInString(*last+word) < screenColumns {
			*last += " " + word
		} else {
			lines = append(lines, "  "+word)
		}
	}
	return lines
}

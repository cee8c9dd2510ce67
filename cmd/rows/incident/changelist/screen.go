package changelist

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"everpage/cmd/rows/change/rowout"
)

// This file lays out a list for a terminal. "everpage changes" calls FitScreen before Print unless the user gives
// --limit.

const (
	screenLines    = 20
	screenColumns  = 120
	incidentsShown = 3 // the likeliest accident, and two less likely ones
)

// FitScreen omits routine, and as many other transactions as it takes for Print to fill at most one screen. It can be called
// again after their descriptions have changed.
func (l *List) FitScreen() {
	l.fitted = true
	// The list of one table ("everpage changes TABLE") keeps its routine.
	if !l.ofTable {
		l.Transactions = slices.DeleteFunc(l.Transactions, func(t Transaction) bool { return t.Routine })
	}
	l.Limit(screenLines)
	for len(l.Transactions) > 0 && len(l.layout("")) > screenLines {
		l.Limit(len(l.Transactions) - 1)
	}
}

// Print writes the list for a terminal, with the suggestion last.
func (l *List) Print(w io.Writer, title string) error {
	_, err := io.WriteString(w, strings.Join(l.layout(title), "\n")+"\n")
	return err
}

// layout returns all lines of the output: the title, the table of transactions, a line each for the routine and for the
// runs that belong to no episode, the less likely incidents, the remarks, and the conclusion.
func (l *List) layout(title string) []string {
	lines := []string{l.clip(fmt.Sprintf("%s %s: %d", rowout.Escape(title), l.Span, len(l.Transactions)+l.Omitted))}
	lines = append(lines, l.table()...)
	if l.Omitted > 0 {
		lines = append(lines, fmt.Sprintf("(%d not shown; use --limit, --from and --to, -o csv or -o json)", l.Omitted))
	}
	if len(l.Routine) > 0 {
		lines = append(lines, l.clip("Routine: "+rowout.Escape(strings.Join(l.Routine, "; "))))
	}
	var runs []string
	for _, run := range l.Runs {
		if run.episode == nil {
			runs = append(runs, run.Summary)
		}
	}
	if len(runs) > 0 {
		lines = append(lines, l.clip("New, but like normal work: "+rowout.Escape(strings.Join(runs, "; "))))
	}
	for n, i := range l.Incidents {
		// The first incident is in the conclusion. A settled one is undone, or is itself an undo.
		if n > 0 && n < incidentsShown && !i.settled() {
			lines = append(lines, l.clip(fmt.Sprintf("Less likely (%s): %s", i.Selection, rowout.Escape(i.Summary))))
		}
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
	add := func(at, xid, text string) {
		lines = append(lines, l.clip(fmt.Sprintf("%-*s  %-*s  %s", timeWidth, at, xidWidth, xid, rowout.Escape(text))))
	}
	for n, t := range l.Transactions {
		if n == 0 {
			add("TIME", "XID", "CHANGES")
		}
		at, xid := toSecond(t.Time), fmt.Sprint(t.XID)
		for _, text := range t.lines() {
			add(at, xid, text)
			at, xid = "", ""
		}
	}
	return lines
}

// conclusion is the suggestion, or the ways to look further. A command is never shortened.
func (l *List) conclusion() (lines []string) {
	// l.Next has the commands for the likeliest accident. l.known is the length of the history that was read.
	if len(l.Next) == 0 {
		verdict := "Nothing stands out as an accident."
		if l.known < time.Hour {
			verdict = "Nothing stands out as an accident, but the history is too short to tell what is routine."
		}
		look := `"everpage changes TABLE" lists small transactions too.`
		if l.ofTable {
			look = `"everpage changes --xid XID" shows the rows of a transaction, and the command that undoes it.`
		}
		return []string{verdict, look, `"everpage row history TABLE COLUMN=VALUE" and "everpage diff TABLE --from TIME" show what happened to rows.`}
	}
	i := l.Incidents[0]
	summary := i.Summary
	if i.Count > 1 {
		summary = fmt.Sprintf("%d transactions from %s: %s", i.Count, toSecond(i.Time), summary)
	}
	lines = wrap("The likeliest accident: " + rowout.Escape(summary))
	if l.fitted && len(lines) > 3 {
		lines = append(lines[:2], l.clip(lines[2]+lines[3]))
	}
	for _, note := range i.notes {
		lines = append(lines, wrap("note: "+rowout.Escape(note))...)
	}
	lines = append(lines, "Next:")
	for _, command := range l.Next {
		lines = append(lines, "  "+rowout.Escape(command))
	}
	return lines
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

package sourcelist

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"everpage/cmd/internal/values"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Table is a choice of columns.
type Table []column

type column struct {
	heading string
	cell    func(*Source) string // empty if the figure is not known
}

var (
	name      = column{"SOURCE", func(s *Source) string { return s.Name }}
	state     = column{"STATE", func(s *Source) string { return s.State }}
	primary   = column{"PRIMARY", func(s *Source) string { return s.Primary }}
	major     = column{"MAJOR", func(s *Source) string { return nonzero(s.Major) }}
	lag       = column{"LAG", func(s *Source) string { return size(s.Lag) }}
	window    = column{"HISTORY", windowText}
	from      = column{"RECOVERABLE FROM", func(s *Source) string { return position(s.OldestTime, s.Oldest) }}
	to        = column{"TO", func(s *Source) string { return position(s.NewestTime, s.Newest) }}
	retention = column{"RETENTION", func(s *Source) string { return s.Retention }}
	local     = column{"PAGE STORE", func(s *Source) string { return size(s.Local) }}
	spool     = column{"WAL", func(s *Source) string { return size(s.Spool) }}
	store     = column{"OBJECT STORE", func(s *Source) string { return size(s.Store) }}
	archive   = column{"ARCHIVE LAG", func(s *Source) string { return age(s.ArchiveLag) }}
	upload    = column{"UPLOAD LAG", func(s *Source) string { return age(s.BackupLag) }}
	proof     = column{"PROOF", proofText}
	hosts     = column{"NODES", hostsText}
)

// The tables of the commands.
var (
	All    = Table{name, state, primary, major, lag, window, retention, local, archive, proof, hosts}
	Status = Table{name, state, from, to, primary, major, lag, archive, hosts}
	Info   = Table{name, state, from, to, retention, archive, upload, proof}
	Usage  = Table{name, state, window, retention, local, spool, store}
)

// Print writes a row for each source, and below them what needs attention.
func (t Table) Print(w io.Writer, sources []Source) error {
	var text strings.Builder
	rows := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	cells := make([]string, len(t))
	for i, c := range t {
		cells[i] = c.heading
	}
	fmt.Fprintln(rows, strings.Join(cells, "\t"))
	for _, s := range sources {
		for i, c := range t {
			cells[i] = cmp.Or(c.cell(&s), "-")
		}
		fmt.Fprintln(rows, strings.Join(cells, "\t"))
	}
	rows.Flush() // a strings.Builder does not fail
	separator := "\n"
	for _, s := range sources {
		for _, note := range s.notes() {
			fmt.Fprintf(&text, "%s%s: %s\n", separator, s.Name, strings.Join(strings.Fields(note), " "))
			separator = ""
		}
	}
	_, err := io.WriteString(w, text.String())
	return err
}

// notes say what the columns have no room for.
func (s *Source) notes() (notes []string) {
	add := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	switch s.Phase {
	case "purging":
		return []string{"removed; its data is being deleted"}
	case "removed":
		add(`removed; its data is deleted in %d hours, and until then "everpage source rm %s --undo" restores it`, s.RemovedHours, s.Name)
		return notes
	case "reimporting":
		add("a new history is being imported")
	}
	if s.Message != "" {
		add("%s", s.Message)
	}
	for _, h := range s.Hosts {
		switch {
		case h.Condition == pageapi.HostStopped:
			add("stopped on node %s: %s", h.Node, h.Message)
		case h.Condition == pageapi.HostStarting:
			add("starting on node %s", h.Node)
		case h.Condition == pageapi.HostSilent:
			add("no response from node %s, which is not counted", h.Node)
		case h.State == "stopped" && h.Message != s.Message:
			add("node %s receives no WAL: %s", h.Node, h.Message)
		}
	}
	if s.MissingReplicas > 0 {
		add("missing shard replicas: %d", s.MissingReplicas)
	}
	return notes
}

func nonzero[T uint32 | pg.LSN](v T) string {
	if v == 0 {
		return ""
	}
	return fmt.Sprint(v)
}

func size(bytes *uint64) string {
	if bytes == nil {
		return ""
	}
	return values.Size(*bytes)
}

func age(seconds *float64) string {
	if seconds == nil {
		return ""
	}
	return values.Age(time.Duration(*seconds * float64(time.Second)))
}

// position is the time of a commit, or the LSN in a history without commits.
func position(time string, at pg.LSN) string { return cmp.Or(time, nonzero(at)) }

func windowText(s *Source) string {
	if s.window == nil {
		return ""
	}
	return values.Age(*s.window)
}

func proofText(s *Source) string {
	switch {
	case s.Proof == nil:
		return "never"
	case s.Proof.Failed:
		return "FAILED"
	}
	return values.Age(max(0, time.Since(s.Proof.began))) + " ago"
}

// hostsText marks the lead with an asterisk.
func hostsText(s *Source) string {
	var names []string
	for _, h := range s.Hosts {
		if h.Node == s.Lead && len(s.Hosts) > 1 {
			h.Node += "*"
		}
		names = append(names, h.Node)
	}
	return strings.Join(names, ",")
}

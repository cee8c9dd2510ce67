package sim

// This file prints states for scripts to compare. It leaves out what depends on the schedule.

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// variables matches LSNs, durations and sizes.
var variables = regexp.MustCompile(`\b[0-9A-F]+/[0-9A-F]+\b|\b(\d+[hm])*\d+(\.\d+)? ?(s|ms|m|h|seconds?|minutes?|hours?|bytes|kB|MB)\b`)

func withoutVariables(text string) string { return variables.ReplaceAllString(text, "_") }

// printDoctor prints the checks that fail, and with the flag "faults" also what they find.
func (w *world) printDoctor(a *arguments) []string {
	detailed := a.flag("faults")
	found, err := a.source().doctor()
	w.must(err)
	if len(found) == 0 {
		return []string{"doctor: ok"}
	}
	var lines []string
	for _, f := range found {
		line := "doctor: " + f.Check
		if detailed {
			line = strings.TrimSpace(line+" "+f.Node) + ": " + withoutVariables(f.Fault)
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

func (w *world) printMembers(a *arguments) []string {
	status, err := w.status(a.source().name)
	w.must(err)
	var lines []string
	for _, n := range status.Nodes {
		condition := n.FollowState
		if !n.Alive {
			condition = "down"
		}
		lines = append(lines, fmt.Sprintf("%s: %s, %s, %d shards", n.Name, n.State, condition, n.FullShards))
	}
	slices.Sort(lines)
	return lines
}

func (w *world) printLineages(a *arguments) []string {
	list, err := a.source().currentLineages()
	w.must(err)
	var lines []string
	for _, l := range list {
		line := fmt.Sprintf("lineage %d: timeline %d", l.Number, l.Timeline)
		if l.Parent != 0 {
			line += fmt.Sprintf(", fork of %d", l.Parent)
		}
		if l.LostCount > 0 {
			line += fmt.Sprintf(", %d lost commits", l.LostCount)
		}
		if len(l.Losses) > 0 {
			line += ", lost shards"
		}
		if l.Expired {
			line += ", expired"
		}
		if l.Alias != "" {
			line += ", " + l.Alias
		}
		lines = append(lines, line)
	}
	return lines
}

func (w *world) printSlots(a *arguments) []string {
	var names []string
	for _, slot := range a.source().primary().Slots() {
		names = append(names, slot.Name)
	}
	slices.Sort(names)
	return []string{strings.TrimSpace("slots: " + strings.Join(names, " "))}
}

package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"everpage/cmd/compute/restore"
	"everpage/cmd/internal/values"
	"everpage/pageapi/datadir"
)

func printRestored(w io.Writer, v *restore.Result) error {
	verb := "restored"
	if v.Mounted {
		verb = "mounted"
	}
	fmt.Fprintf(w, "%s PostgreSQL %d at %s to %s: %d files, %s in %.1f s, timeline %d\n", verb, v.Major, v.LSN, v.Dir, v.Files, values.Size(v.Bytes), v.Seconds, v.Timeline)
	if v.TakeOver != nil && v.TakeOver.Clean {
		printMoveSteps(w, v.Steps, v.TakeOver.KeptText())
	} else {
		if v.Last != nil {
			fmt.Fprintf(w, "the last %s included is transaction %d at %s\n", v.Last.Kind, v.Last.XID, v.Last.Time)
		}
		printRestoreSteps(w, v.Steps)
	}
	for _, m := range v.Missing {
		fmt.Fprintln(w, "omitted:", m)
	}
	printPrefixed(w, "warning:", v.ConfigurationWarnings)
	printSalvage(w, v.Salvage)
	if v.SortOrder != nil {
		printSortWarning(w, v.SortOrder)
	}
	if v.TakeOver != nil {
		printTakenOver(w, v.TakeOver)
	}
	for _, note := range slices.Concat([]string{v.Note}, v.Notes) {
		if note == "" || slices.Contains(v.Unprinted, note) {
			continue
		}
		if _, err := fmt.Fprintln(w, "note:", note); err != nil {
			return err
		}
	}
	return nil
}

// printMoveSteps is printRestoreSteps after a clean move, with a line for each step. The first one says that nothing is lost,
// and gets what was kept.
func printMoveSteps(w io.Writer, steps []restore.Step, kept string) {
	for i, step := range steps {
		switch {
		case step.Routine:
		case i == 0 && kept != "":
			fmt.Fprintf(w, "%s; %s\n", step.Text, kept)
		case step.Command == "":
			fmt.Fprintln(w, step.Text)
		default:
			fmt.Fprintf(w, "%s: %s\n", step.Text, step.Command)
		}
	}
}

func printRestoreSteps(w io.Writer, steps []restore.Step) {
	fmt.Fprintln(w, "\nNext steps:")
	for i, step := range steps {
		if step.Command == "" {
			fmt.Fprintf(w, "  %d. %s\n", i+1, step.Text)
		} else {
			fmt.Fprintf(w, "  %d. %s:\n       %s\n", i+1, step.Text, step.Command)
		}
	}
	fmt.Fprintln(w)
}

// salvageError makes a command fail that has zeroed pages. s may be nil.
func salvageError(s *datadir.Salvage) error {
	if s == nil {
		return nil
	}
	return fmt.Errorf("the directory was written with zeros for %s", count(s.Pages, "damaged page"))
}

// printSalvage prints nothing for nil.
func printSalvage(w io.Writer, s *datadir.Salvage) {
	if s == nil {
		return
	}
	for _, r := range s.Relations {
		name := r.Path
		if r.Name != "" {
			name = fmt.Sprintf("%s %s (%s)", r.Kind, r.Name, r.Path)
		}
		fmt.Fprintf(w, "zeroed: %s, %s\n  effect: %s\n  cause: %s\n", name, blockRanges(r.Blocks), r.Effect, r.Cause)
	}
	for _, index := range s.Indexes {
		state := "can give wrong results until then"
		if index.Invalid {
			state = "is marked invalid"
		}
		fmt.Fprintf(w, "rebuild: index %s, which %s\n", index.Name, state)
	}
	if len(s.Steps) > 0 {
		fmt.Fprintln(w, "Enter this in psql before clients connect:")
	}
	for _, step := range s.Steps {
		fmt.Fprintf(w, "  in database %q: %s;\n", step.Database, step.SQL)
	}
	printPrefixed(w, "warning:", s.Warnings)
}

func blockRanges(ranges []datadir.BlockRange) string {
	if len(ranges) == 1 && ranges[0].First == ranges[0].Last {
		return fmt.Sprint("block ", ranges[0].First)
	}
	var parts []string
	for _, r := range ranges {
		if r.First == r.Last {
			parts = append(parts, fmt.Sprint(r.First))
		} else {
			parts = append(parts, fmt.Sprintf("%d-%d", r.First, r.Last))
		}
	}
	return "blocks " + strings.Join(parts, ", ")
}

// warnOfDamage prints the damaged relations of a clone or a mount.
func warnOfDamage(w io.Writer, relations []string) {
	for _, relation := range relations {
		fmt.Fprintln(w, "warning: reads of damaged pages will fail:", relation)
	}
}

// printTakenOver writes the warnings of a take-over, and the way back.
func printTakenOver(w io.Writer, t *restore.TakenOver) {
	printPrefixed(w, "warning:", t.Warnings)
	fmt.Fprintln(w, "note: to abandon this directory and return to the old primary, run:", t.GiveBackWith)
}

func printSortWarning(w io.Writer, s *restore.SortWarning) {
	fmt.Fprintf(w, "warning: %s.\n", s.Message)
	if len(s.Steps) > 0 {
		fmt.Fprintln(w, "To rebuild them, enter this in psql before clients connect:")
	}
	for _, step := range s.Steps {
		fmt.Fprintf(w, "  in database %q: %s;\n", step.Database, strings.Join(step.Statements, "; "))
		if len(step.Tables) > 0 {
			fmt.Fprintf(w, "    Rows of %s may be in the wrong range partitions, which REINDEX does not mend. "+
				"The DO block deletes and reinserts all their rows in one transaction, without triggers or cascades.\n", strings.Join(step.Tables, ", "))
		}
	}
}

func printDryRun(w io.Writer, v *restore.DryRun) error {
	if v.First == nil {
		fmt.Fprintf(w, "would restore PostgreSQL %d at %s to %s: %s\n", v.Major, v.LSN, v.Dir, values.Size(v.Bytes))
	}
	for _, refusal := range v.Refusals {
		fmt.Fprintln(w, "refused:", refusal)
	}
	printPrefixed(w, "warning:", v.Warnings)
	if v.SortOrder != nil {
		printSortWarning(w, v.SortOrder)
	}
	printPrefixed(w, "note:", v.Notes)
	_, err := fmt.Fprintln(w, "nothing was changed")
	return err
}

func printMounted(w io.Writer, v *restore.Mounted) error {
	text := map[string]string{
		restore.Dependent: "is mounted and depends on the nodes",
		restore.Complete:  "is mounted and has all pages",
		restore.Ordinary:  "is an ordinary data directory",
		restore.Abandoned: "was given up",
	}[v.State]
	if len(v.Left) > 0 {
		text += "; no server can start on what is left, which you can delete: " + strings.Join(v.Left, ", ")
	}
	if v.Total > 0 {
		text += " for " + values.Size(v.Total-v.Fetched)
	}
	if v.Limit > 0 {
		text += "; its limit is " + values.Size(v.Limit)
	} else if v.Total > 0 {
		text += " of " + values.Size(v.Total)
	}
	if v.Problem != "" {
		text += "\nwarning: " + v.Problem
	}
	printSalvage(w, v.Salvage)
	_, err := fmt.Fprintln(w, v.Dir, text)
	return err
}

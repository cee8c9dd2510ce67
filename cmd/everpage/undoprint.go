package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file prints the outcome of an undo.

// The modes of undo.
const (
	undoRehearsal = "rehearsal"
	undoScript    = "script"
	undoApplied   = "applied"
)

// undone is what undo prints.
type undone struct {
	Mode string // a run that conflicts stop was a rehearsal
	XIDs []pg.TransactionID
	*report.Report
	unscriptable bool
	// findOffers, unless nil, sets Offers, and may add Notes. It may take as long as the run has.
	findOffers func()
}

// complete finds the offers, and sets Next. It returns the steps with those commands, and the notes that are new.
func (u *undoFlags) complete(cmd *cobra.Command, g *globals, v undone) (steps []nextStep, notes []string) {
	known := len(v.Notes)
	if v.findOffers != nil {
		v.findOffers()
	}
	steps = u.nextSteps(cmd, g, v)
	for _, s := range steps {
		v.Next = append(v.Next, s.commands...)
	}
	return steps, v.Notes[known:]
}

func (u *undoFlags) print(cmd *cobra.Command, g *globals, w io.Writer, v undone) error {
	switch g.output {
	case "json":
		u.complete(cmd, g, v)
		if u.file != "-" { // or else standard error is the JSON
			defer v.PrintWarning(cmd.ErrOrStderr())
		}
		return v.PrintJSON(w, v.Mode, v.XIDs)
	case "csv":
		defer v.PrintWarning(cmd.ErrOrStderr())
		if err := v.PrintCSV(w, u.rows.protectFormulas, cmd.ErrOrStderr()); err != nil {
			return err
		}
		for _, note := range v.Notes {
			fmt.Fprintln(cmd.ErrOrStderr(), "note:", rowout.Escape(note))
		}
		return nil
	}

	what, rows := report.Describe(v.XIDs), count(int(v.Rows()), "row")
	if len(v.Restored) > 0 {
		rows += " and " + count(len(v.Restored), "object")
	}
	switch {
	case v.Blocked():
		fmt.Fprintf(w, "The undo of %s is in conflict with later changes.\n", what)
	case !v.Writes() && v.AlreadyUndone > 0 && v.ConflictCount == 0:
		fmt.Fprintf(w, "Nothing is left to undo of %s: %s undone already.\n", what, count(int(v.AlreadyUndone), "row"))
	case v.UndoXID != 0:
		fmt.Fprintf(w, "Undid %s in transaction %d: %s written.\n", what, v.UndoXID, rows)
	case v.Mode == undoApplied:
		fmt.Fprintf(w, "The undo of %s wrote nothing.\n", what)
	default:
		fmt.Fprintf(w, "Rehearsed the undo of %s on a clone: it writes %s. The database is not changed.\n", what, rows)
	}
	v.PrintWarning(w)
	if err := v.Print(w); err != nil {
		return err
	}
	if v.Mode != undoApplied && v.Writes() {
		v.PrintLocks(w)
	}
	// The user can read the conflicts while the offers are found.
	steps, notes := u.complete(cmd, g, v)
	for _, note := range notes {
		fmt.Fprintln(w, "\nnote:", rowout.Escape(note))
	}
	for _, s := range steps {
		fmt.Fprintf(w, "\n%s\n", s.text)
		for _, command := range s.commands {
			fmt.Fprintln(w, " ", command)
		}
	}
	return nil
}

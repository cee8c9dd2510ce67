package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/undo/report"
)

// This file decides which commands the outcome of an undo offers.

// nextStep is advice, with the commands that follow it.
type nextStep struct {
	text     string
	commands []string
}

func (u *undoFlags) nextSteps(cmd *cobra.Command, g *globals, v undone) (steps []nextStep) {
	add := func(text string, commands ...string) { steps = append(steps, nextStep{text, commands}) }
	again, unreverted := u.repeat(cmd, u.Selection)+g.selection(), v.Unreverted
	steps = loadSteps(again, v)
	if len(v.ParentsDeletedBy) > 0 {
		steps = append(steps, u.widerUndo(cmd, g, v))
	}
	m := v.WithMerge
	if v.Blocked() && m != nil && m.Merged > 0 {
		text := "--merge merges " + count(int(m.Merged), "row")
		unreverted = m.Unreverted
		if m.PartlyMerged > 0 {
			text += fmt.Sprintf(", %d of them only in part", m.PartlyMerged)
		}
		add(fmt.Sprintf("%s, and leaves %d in conflict:", text, m.Conflicts), again+" --merge")
	} else if v.Blocked() && m != nil {
		unreverted = m.Unreverted
		add("--merge resolves none of the conflicts.")
	}
	if v.Blocked() && v.Unseen > 0 {
		add(fmt.Sprintf("If keys are never reused, this also merges %s written after the history's end:", count(int(v.Unseen), "row")),
			strings.TrimSuffix(again, " --merge")+" --merge --trust-keys --into CONNINFO --apply")
	}
	var counters string
	for _, c := range unreverted {
		if c.AddBack != "" {
			counters += " --add-back " + hint.QuoteName(c.AddBack)
		}
	}
	if counters != "" {
		add("If these columns are counters, --add-back reverts them by their difference:", again+counters)
	}
	for _, command := range v.Rescue {
		add("To recover the values that do not fit:", rowout.Escape(command)+u.inherited(cmd, g))
	}
	switch {
	case v.Blocked() && !v.Writes():
		add("--skip-conflicts undoes no row.")
	case v.Blocked():
		add(fmt.Sprintf("--skip-conflicts undoes %s, and leaves %d alone:", count(int(v.Rows()), "row"), v.ConflictCount), again+" --skip-conflicts")
	case v.Mode == undoScript && u.file != "-":
		add("Wrote the script. To run it:", fmt.Sprintf("psql -X -f %s %s", hint.Quote(u.file), hint.QuoteName(psqlDatabase(v.Database))))
	case v.Mode == undoRehearsal && v.Writes() && v.unscriptable:
		add("To apply it as a superuser:", again+" --into CONNINFO --apply")
	case v.Mode == undoRehearsal && v.Writes():
		add("To apply it as a superuser, or to write a script:", again+" --into CONNINFO --apply", again+" --file undo.sql")
		if g.branch != "" {
			add(fmt.Sprintf(`"everpage branch url %s" prints the branch's CONNINFO.`, g.branch))
		}
	}
	return append(steps, optionalSteps(again, v)...)
}

// widen sets v.wider. If it cannot get a code, the list of IDs selects the same.
func (v *undone) widen(ctx context.Context, source *rowchange.Source, branch uint32) {
	if len(v.ParentsDeletedBy) == 0 {
		return
	}
	v.wider = changelist.Selection{XIDs: slices.Concat(v.XIDs, v.ParentsDeletedBy)}
	set, err := source.Select(ctx, rowchange.Selection{XIDs: v.wider.XIDs, Branch: branch})
	if err != nil {
		return
	}
	if short, err := changelist.SelectionOf(ctx, source.Pages, set); err == nil {
		v.wider = short
	}
}

// widerUndo offers to include the transactions that deleted the missing parents.
func (u *undoFlags) widerUndo(cmd *cobra.Command, g *globals, v undone) nextStep {
	text := "The missing parents were deleted by " + report.Describe(v.ParentsDeletedBy) + "."
	command := u.repeat(cmd, v.wider) + g.selection()
	if len(u.tables) > 0 && !u.planning.Related {
		command += " --related"
	}
	return nextStep{text + " If that was part of the accident:", []string{command}}
}

// loadSteps offers the flags for conflicts with loaded rows.
func loadSteps(again string, v undone) []nextStep {
	switch {
	case v.Blocked() && v.InNewTables > 0:
		text := "The transactions loaded " + count(int(v.InNewTables), "row") + " into new tables. To delete those too:"
		return []nextStep{{text, []string{again + " --empty-new-tables"}}}
	case v.Blocked() && v.Unproven > 0:
		text := "If the loaded rows are an older copy of this database, in which each key means the same row:"
		return []nextStep{{text, []string{again + " --trust-keys"}}}
	}
	return nil
}

// optionalSteps offers the flags that undo what is kept by default.
func optionalSteps(again string, v undone) (steps []nextStep) {
	if v.Blocked() {
		return nil
	}
	if n := len(v.Redefined); n > 0 {
		steps = append(steps, nextStep{"To also revert " + count(n, "replaced definition") + ":", []string{again + " --revert-definitions"}})
	}
	if n := int(v.InNewTables); n > 0 {
		steps = append(steps, nextStep{"To also delete " + count(n, "row") + " from the new tables:", []string{again + " --empty-new-tables"}})
	}
	return steps
}
